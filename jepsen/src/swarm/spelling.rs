//! The spellings of a path that clients and the layers in front of them produce.

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use rand::RngExt;
use rand::rngs::StdRng;

use super::feature::{Action, Caller, Route, Setting, every};
use super::intent::Intent;
use super::plan::Plan;

/// The default leaves a path as it is.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Spelling {
    /// Encodes all but the letters and digits of a value, with escapes in lower case.
    escaped: bool,
    trailing_slash: bool,
    double_slash: bool,
    uppercase: bool,
}

impl Spelling {
    pub(super) fn draw(route: Route, random: &mut StdRng) -> Self {
        // Only a listed route shows which segments are literals.
        let is_listed = route != Route::Path;
        Self {
            escaped: random.random_bool(0.4),
            trailing_slash: random.random_bool(0.4),
            double_slash: random.random_bool(0.2) && is_listed,
            uppercase: random.random_bool(0.2) && is_listed,
        }
    }

    /// The path of `pattern`, whose `{id}` has a `value` without capital letters.
    pub(super) fn of(self, pattern: &str, value: &str) -> String {
        let decoded = Vec::from_iter(percent_decode_str(value));
        let escaped = percent_encode(&decoded, NON_ALPHANUMERIC).to_string().to_lowercase();
        let segments = pattern.split('/').map(|segment| match segment {
            "{id}" if self.escaped => escaped.clone(),
            "{id}" => value.to_owned(),
            _ if self.uppercase => segment.to_uppercase(),
            _ => segment.to_owned(),
        });
        let path = Vec::from_iter(segments).join(if self.double_slash { "//" } else { "/" });
        path + if self.trailing_slash { "/" } else { "" }
    }
}

impl Intent {
    /// The spelling that it keeps until the upgrade. The previous release takes most spellings for
    /// unlisted routes, so they are used where the defaults protect the request too.
    pub(super) fn spelling_on_old_release(&self, plan: &Plan) -> Spelling {
        if !plan.sets(Setting::OddValues) {
            return Spelling::default();
        }
        let spelling = Spelling::draw(self.route, &mut plan.random(&self.key));
        let keeps_records = !every().any(|it: Action| it.loses_the_cluster() && plan.does(it));
        let is_protected = match self.route {
            Route::Path => true,
            _ if self.caller == Caller::Import => false,
            Route::Grpc | Route::Lookup | Route::Takeover | Route::Journal => keeps_records,
            _ => false,
        };
        let escaped = Spelling { escaped: spelling.escaped, ..Spelling::default() };
        if is_protected { spelling } else { escaped }
    }
}
