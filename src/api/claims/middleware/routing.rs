//! Finds the policy's route when the application's framework routes by another path than `target`.
//!
//! A server may strip a root path, a nested router sees only the end of the path, and Express
//! ignores case and a trailing slash. Middleware that does not report this names the record after
//! `target`. Such records must stay reachable, so a request uses whichever of its possible records
//! exists. Only the first request with a key uses the preferred one.

use std::sync::Arc;

use cluster::features::FRAMEWORK_ROUTES;
use futures_util::future::try_join_all;
use http::Uri;
use http::request::Parts;
use protocol::{Record, RecordName};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::api::Api;
use crate::api::claims::Call;
use crate::config::{Policy, Route};
use crate::gateway::embedded::Incoming;
use crate::problem::Problem;
use crate::service::backend::Backend;

/// How the application routes the request.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Routing {
    /// The path as the application's routes are written, if it is not the one in `target`.
    path: Option<String>,
    /// Whether the application's routes ignore case.
    ignore_case: Option<bool>,
    /// Whether the application's routes ignore a trailing slash.
    ignore_trailing_slash: Option<bool>,
}

/// One interpretation of a request, and its record if it is protected and valid.
struct Candidate {
    incoming: Arc<Incoming>,
    name: Option<RecordName>,
}

impl Routing {
    /// Replaces `incoming` with the interpretation to decide.
    pub(super) async fn apply<B: Backend>(
        self,
        api: &Arc<Api<B>>,
        call: &Call,
        incoming: &mut Arc<Incoming>,
    ) -> Result<(), Problem> {
        let Some(uri) = self.listed_target(&api.policy, &incoming.head) else { return Ok(()) };
        if api.backend.features().active < FRAMEWORK_ROUTES {
            return Ok(());
        }
        let (preferred, mut others) = self.candidates(api, call, Arc::clone(incoming), uri).await?;
        *incoming = preferred.incoming;
        others.retain(|other| other.name != preferred.name);
        others.dedup_by(|left, right| left.name == right.name);
        let reads = others.iter().map(|other| async {
            let Some(name) = &other.name else { return Ok(false) };
            let found = api.backend.read(name, call.deadline).await?;
            Ok::<_, Problem>(found.record.as_ref().and_then(Record::generation).is_some())
        });
        if let Some(index) = try_join_all(reads).await?.iter().position(|exists| *exists) {
            *incoming = others.swap_remove(index).incoming;
        }
        Ok(())
    }

    /// The preferred interpretation of a request whose route is listed as `uri`, and the others.
    async fn candidates<B: Backend>(
        &self,
        api: &Api<B>,
        call: &Call,
        sent: Arc<Incoming>,
        uri: Uri,
    ) -> Result<(Candidate, Vec<Candidate>), Problem> {
        let candidate = |incoming: Arc<Incoming>| async move {
            let name = match incoming.locate(&api.policy, &api.backend, call.deadline).await {
                Err(problem) if problem.status().is_server_error() => return Err(problem),
                located => located.ok().flatten().map(|located| located.record.name),
            };
            Ok(Candidate { incoming, name })
        };
        let (mut listed, mut unrenamed) = (Incoming::clone(&sent), Incoming::clone(&sent));
        unrenamed.route_path = Some(uri.path().to_owned());
        listed.head.uri = uri;
        let (route, _) = listed.matched(&api.policy);
        let (sent, listed) = (candidate(sent).await?, candidate(Arc::new(listed)).await?);
        if self.is_guess() {
            // Another instance of the application may have reported its routing for this key.
            let others = Vec::from_iter(sent.name.is_some().then_some(listed));
            return Ok((sent, others));
        }
        if self.path.is_none() || !route.operation.natural_key.is_empty() {
            return Ok((listed, vec![sent]));
        }
        // Keeping the name lets instances that do not report the path find this record. The
        // reconciler, however, knows a record only by its operation's name.
        let unrenamed = candidate(Arc::new(unrenamed)).await?;
        if sent.name.is_some() && sent.name == unrenamed.name && route.settings.reconcile.is_none()
        {
            return Ok((unrenamed, vec![listed]));
        }
        Ok((listed, vec![sent, unrenamed]))
    }

    /// Whether the middleware said nothing about its routing.
    fn is_guess(&self) -> bool {
        self.path.is_none() && self.ignore_case.is_none() && self.ignore_trailing_slash.is_none()
    }

    /// The target with the policy's spelling, if that selects a more specific route.
    fn listed_target(&self, policy: &Policy, head: &Parts) -> Option<Uri> {
        let precedence = |path: &str| {
            let matched = policy.matching_request(&head.method, path, &head.headers);
            matched.operation.route.as_ref().filter(|_| matched.listed).map(Route::precedence)
        };
        let path = self.path.as_deref().unwrap_or(head.uri.path());
        let routes = policy.operations().iter().filter_map(|it| it.route.as_ref());
        let spellings = routes.filter_map(|route| {
            let spelling = self.respell(path, route.path())?;
            let is_new = spelling != head.uri.path() && route.is_of(&head.method, &spelling);
            Some((is_new.then(|| precedence(&spelling))??, spelling))
        });
        let (best, mut target) = spellings.max()?;
        if Some(best) <= precedence(head.uri.path()) || target.contains(['?', '#']) {
            return None;
        }
        target.extend(head.uri.query().into_iter().flat_map(|query| ["?", query]));
        target.parse().ok()
    }

    /// Gives the fixed parts of `path` the case and trailing slash of `pattern`, where the
    /// application ignores those. Parameters keep their case.
    fn respell(&self, path: &str, pattern: &str) -> Option<String> {
        let ignores_case = self.ignore_case.unwrap_or(self.is_guess());
        let (mut path, mut ending) = (path, "");
        if self.ignore_trailing_slash.unwrap_or(self.is_guess()) {
            path = path.strip_suffix('/').unwrap_or(path);
            ending = if pattern.ends_with('/') { "/" } else { "" };
        }
        let (mut patterns, mut spelling) = (pattern.split('/').skip(1), String::new());
        for segment in path.split('/').skip(1) {
            let (parameter, fixed) = match patterns.next() {
                None => (segment, ""),
                Some(pattern) => match pattern.split_once('}') {
                    Some((_, suffix)) => {
                        (segment.get(..segment.len().checked_sub(suffix.len())?)?, suffix)
                    }
                    None => ("", pattern),
                },
            };
            let sent = &segment[parameter.len()..];
            if sent != fixed && !(ignores_case && sent.eq_ignore_ascii_case(fixed)) {
                return None;
            }
            spelling.extend(["/", parameter, fixed]);
        }
        Some(spelling + ending)
    }
}
