//! Finds the policy's route when the application's framework routes by another path than `target`.
//!
//! A server may strip a root path, a nested router sees only the end of the path, and Express
//! ignores case and a trailing slash. Middleware that does not report this names the record after
//! `target`. Such records must stay reachable, so a request uses whichever of its possible records
//! exists. Only the first request with a key uses the preferred one.

use std::sync::Arc;

use futures_util::future::try_join_all;
use http::Uri;
use protocol::{Record, RecordName};
use serde::Deserialize;
use utoipa::IntoParams;

use super::messages::from_latin1;
use crate::api::Api;
use crate::api::claims::Call;
use crate::gateway::embedded::Incoming;
use crate::net::listener::escape_target;
use crate::problem::Problem;
use crate::request::naming::{Framework, PathVariants};

/// How the application routes the request.
#[derive(Clone, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Routing {
    /// The path as the application's routes are written, if it is not the one in `target`.
    path: Option<String>,
    /// Whether the application's routes ignore case.
    ignore_case: Option<bool>,
    /// Whether the application's routes ignore a trailing slash.
    ignore_trailing_slash: Option<bool>,
    /// The authority of an HTTP/2 or HTTP/3 request that has no `Host` header.
    pub(super) authority: Option<String>,
}

/// One interpretation of a request, and its record if it is protected and valid.
struct Candidate {
    incoming: Arc<Incoming>,
    name: Option<RecordName>,
    /// The operation, if the name omits it.
    operation: Option<String>,
}

impl Candidate {
    async fn of(api: &Api, call: &Call, incoming: Incoming) -> Result<Self, Problem> {
        let mut incoming = Arc::new(incoming);
        let located = match incoming.locate(&api.policy, &api.backend, call.deadline).await {
            Err(problem) if problem.status().is_server_error() => return Err(problem),
            located => located.ok().flatten(),
        };
        Arc::make_mut(&mut incoming).is_former = located.as_ref().is_some_and(|it| it.is_former);
        let (name, operation) = located.map(|it| (it.record.name, it.record.operation)).unzip();
        Ok(Self { incoming, name, operation: operation.flatten() })
    }

    fn is_like(&self, other: &Self) -> bool {
        self.name == other.name && self.operation == other.operation
    }
}

impl Routing {
    /// Replaces `incoming` with the interpretation to decide.
    pub(super) async fn apply(
        &self,
        api: &Arc<Api>,
        call: &Call,
        incoming: &mut Arc<Incoming>,
    ) -> Result<(), Problem> {
        let Self { path, ignore_case, ignore_trailing_slash, .. } = self.clone();
        let path = path.map(|it| decoded(&it, &incoming.head.uri).unwrap_or(it));
        let (head, received) = (&incoming.head, incoming.head.uri.clone());
        let framework = Arc::new(Framework { received, path, ignore_case, ignore_trailing_slash });
        let PathVariants { listed, outranked } =
            framework.spellings(&api.policy, &head.method, &head.headers);
        Arc::make_mut(incoming).framework = Some(Arc::clone(&framework));
        let (preferred, mut others) = match listed {
            Some(uri) => candidates(api, call, &framework, incoming, uri).await?,
            None if outranked.is_empty() => return Ok(()),
            None => (Candidate::of(api, call, Incoming::clone(incoming)).await?, Vec::new()),
        };
        for uri in outranked {
            others.push(Candidate::of(api, call, with_target(incoming, uri)).await?);
        }
        *incoming = Arc::clone(&preferred.incoming);
        others.retain(|other| !other.is_like(&preferred));
        others.dedup_by(|left, right| left.is_like(right));
        let reads =
            others.iter().map(|other| async {
                let Some(name) = &other.name else { return Ok(false) };
                let found = api.backend.read(name, call.deadline).await?;
                let stored = found.record.as_ref().and_then(Record::generation);
                Ok::<_, Problem>(stored.is_some_and(|it| {
                    other.name != preferred.name || it.operation == other.operation
                }))
            });
        if let Some(index) = try_join_all(reads).await?.iter().position(|exists| *exists) {
            *incoming = others.swap_remove(index).incoming;
        }
        Ok(())
    }
}

/// The preferred interpretation of a request whose route is listed as `uri`, and the others.
async fn candidates(
    api: &Api,
    call: &Call,
    framework: &Framework,
    sent: &Incoming,
    uri: Uri,
) -> Result<(Candidate, Vec<Candidate>), Problem> {
    let unrenamed = Incoming { route_path: Some(uri.path().to_owned()), ..sent.clone() };
    let (route, _) = unrenamed.matched(&api.policy);
    let whole = framework.whole_path(&api.policy, &route, uri.path());
    let whole = whole.and_then(|it| framework.target(&it)).filter(|it| *it != sent.head.uri);
    let listed = Candidate::of(api, call, with_target(sent, uri)).await?;
    let sent = Candidate::of(api, call, sent.clone()).await?;
    if framework.is_guess() {
        // Another instance of the application may have reported its routing for this key.
        let others = Vec::from_iter(sent.name.is_some().then_some(listed));
        return Ok((sent, others));
    }
    if framework.path.is_none() || !route.settings.keys.natural.is_empty() {
        return Ok((listed, vec![sent]));
    }
    // Keeping the name lets instances that do not report the path find this record. The
    // reconciler, however, knows a record only by its operation's name.
    let unrenamed = Candidate::of(api, call, unrenamed).await?;
    // Every spelling must prefer the same record, so the canonical one decides.
    let unreported = match whole {
        Some(uri) => {
            let canonical = Incoming { is_former: false, ..with_target(&sent.incoming, uri) };
            Candidate::of(api, call, canonical).await?.name
        }
        None => sent.name.clone(),
    };
    if unreported.is_some() && unreported == unrenamed.name && route.settings.reconcile.is_none() {
        return Ok((unrenamed, vec![listed, sent]));
    }
    Ok((listed, vec![sent, unrenamed]))
}

/// Reads a path that the middleware has cut from `target`, and so is encoded like it.
fn decoded(path: &str, target: &Uri) -> Option<String> {
    let path = String::from_utf8(escape_target(&from_latin1(path)?)).ok()?;
    target.path().ends_with(&path).then_some(path)
}

fn with_target(incoming: &Incoming, uri: Uri) -> Incoming {
    let mut incoming = incoming.clone();
    incoming.head.uri = uri;
    incoming
}
