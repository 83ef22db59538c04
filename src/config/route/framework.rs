//! Compares routes as an application's framework may see them: with a prefix added or removed, and
//! without regard to case, repeated or trailing slashes, and `;parameters`.

use http::Method;

use super::percent::normal_segments;
use super::{Route, Segment};

impl Route {
    /// Whether one route is the other under a prefix, as `/api/orders` is `/orders`.
    pub(crate) fn resembles(&self, other: &Self) -> bool {
        let is_equal = |pair: (&Segment, &Segment)| match pair {
            (Segment::Literal(one), Segment::Literal(other)) => one.eq_ignore_ascii_case(other),
            (one, other) => one == other,
        };
        let mut pairs = self.backwards().zip(other.backwards()).peekable();
        self.method == other.method && pairs.peek().is_some() && pairs.all(is_equal)
    }

    /// Whether middleware may receive a request of this route with this path.
    pub(in crate::config) fn may_arrive_at(&self, method: &Method, path: &str) -> bool {
        let segments = normal_segments(path);
        let received = segments.iter().rev().filter_map(|it| it.split(';').next());
        let fits = |(own, text): (&Segment, &str)| match own {
            Segment::Literal(own) => own.eq_ignore_ascii_case(text),
            Segment::Parameter { .. } => true,
        };
        let mut pairs = self.backwards().zip(received.filter(|it| !it.is_empty()));
        self.method == method && (self.rest || pairs.all(fits))
    }

    /// Whether middleware may receive this route's requests with paths that match the less specific
    /// route `received`.
    pub(in crate::config) fn may_arrive_within(&self, received: &Self) -> bool {
        let fits = |pair: (&Segment, &Segment)| match pair {
            (Segment::Literal(own), Segment::Literal(text)) => own.eq_ignore_ascii_case(text),
            (_, received) => matches!(received, Segment::Parameter { .. }),
        };
        self.method == received.method
            && self.precedence() > received.precedence()
            && (received.rest || self.backwards().zip(received.backwards()).all(fits))
    }

    /// The segments from last to first, without the empty one after a trailing slash.
    fn backwards(&self) -> impl Iterator<Item = &Segment> {
        self.filled().rev()
    }
}
