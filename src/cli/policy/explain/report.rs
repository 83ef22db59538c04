//! Puts the result of a dry run into words.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

use http::HeaderMap;
use http::request::Parts;
use protocol::policy::ResponseSource;
use protocol::record::Retention;
use serde::Serialize;

use crate::cli::output::wrap;
use crate::config::policy::reserved::{ABSENT_CREDENTIAL, JWT_PREFIX};
use crate::config::{
    CallerKind, FALLBACK_KEY_HEADER, KeyScope, OperationSettings, Policy, ReplayMode, UnknownRule,
    duration_text,
};
use crate::gateway::dry_run::{DryRun, Identification, Reason, Verdict};
use crate::problem::{Code, Problem};
use crate::protocols::effect::EffectRules;
use crate::request::naming::ForwardedKey;

pub(in crate::cli) const BELOW: &str = "The rest describes a protected request.";

/// The output of `policy explain`.
#[derive(Serialize)]
pub(super) struct Report {
    operation: String,
    /// `protect`, `observe`, `pass` or `reject`.
    action: &'static str,
    /// The error code of a rejection.
    problem: Option<&'static str>,
    tenant: Option<String>,
    key: Option<String>,
    /// The first and last status of each range, by the effect of a response on its key.
    statuses: BTreeMap<&'static str, Vec<[u16; 2]>>,
    /// Labels and their sentences.
    explanation: Vec<(&'static str, String)>,
}

impl Report {
    pub(super) fn new(
        policy: &Policy,
        head: &Parts,
        run: &DryRun<'_>,
        source: ResponseSource,
    ) -> Self {
        let (action, result) = result(run);
        let is_known = matches!(run.identification, Identification::Known);
        let mut report = Self {
            operation: run.route.name.to_string(),
            action,
            problem: run.verdict.as_ref().err().map(|it| it.code().name()),
            tenant: is_known.then(|| run.caller.tenant.to_string()),
            key: None,
            statuses: BTreeMap::new(),
            explanation: vec![("Operation", operation(run)), ("Request", result)],
        };
        let could_be_protected = match run.verdict {
            Ok(Verdict::Pass(pass)) => matches!(pass.reason, Reason::Keyless | Reason::Observed),
            Ok(Verdict::Protect(())) | Err(_) => true,
        };
        if !could_be_protected || !policy.honours(&run.route) {
            return report;
        }
        let (scope, value) = run.record.as_ref().and_then(|it| it.name.parts()).unzip();
        let sub_account = scope.map(|it| it.sub_account).unwrap_or_default();
        report.explanation.extend([
            ("Caller", caller(run)),
            ("Key", key(run, value.as_deref())),
            ("Sharing", format!("{} {}", sharing(run), key_scope(run, &sub_account))),
        ]);
        report.key = value;
        report.add_responses(run, &head.headers, source);
        report
    }

    fn add_responses(&mut self, run: &DryRun<'_>, headers: &HeaderMap, source: ResponseSource) {
        let settings = run.route.settings;
        let rules = run.route.effect_rules(run.route.caller_kind(&run.caller.credential), source);
        for status in 200..=599 {
            let ranges = self.statuses.entry(rules.effect_of_status(status).as_str()).or_default();
            match ranges.last_mut() {
                Some([_, last]) if *last + 1 == status => *last = status,
                _ => ranges.push([status; 2]),
            }
        }
        for (label, effect, consequence) in [
            ("Stored", "store", replay(settings)),
            ("Released", "release", "A retry executes.".to_owned()),
            ("Unknown", "unknown", "These count as a crash.".to_owned()),
        ] {
            let Some(ranges) = self.statuses.get(effect) else { continue };
            let ranges = ranges.iter().map(|[first, last]| match first == last {
                true => first.to_string(),
                false => format!("{first}-{last}"),
            });
            self.explanation.push((label, format!("{}. {consequence}", join(ranges, ", "))));
        }
        let mut exceptions =
            "Idempotency-Outcome or a proxy's error page can override the status.".to_owned();
        exceptions += &describe_exceptions(&rules);
        exceptions.extend(settings.protocol().describe_evidence(headers).flat_map(|it| [" ", it]));
        if settings.resume().is_some() {
            exceptions += " The journal overrides it too: if the handler has begun and not \
                           finished, even an error response counts as a crash.";
        }
        for (effect, conditions) in settings.body_rules.iter().flat_map(|it| it.published()) {
            exceptions += &format!(" A body that matches {conditions} means \"{effect}\".");
        }
        self.explanation.extend([("Exceptions", exceptions), ("Crash", crash(settings))]);
    }
}

/// The statuses whose effect depends on more than their number, each sentence after a space.
fn describe_exceptions(rules: &EffectRules) -> String {
    let redirects =
        [307, 308].into_iter().filter(|status| rules.is_released_only_if_moved(*status));
    let redirects = redirects
        .map(|status| format!(" A {status} that leads back to this operation is released."));
    let refusals = [401, 403, 503].into_iter().filter(|it| rules.is_released_only_if_prompt(*it));
    let refusals =
        refusals.map(|status| format!(" A {status} that takes a second or more is unknown."));
    redirects.chain(refusals).collect()
}

impl Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (label, text) in &self.explanation {
            writeln!(f, "{label:<11}{}", wrap(text, 11))?;
        }
        Ok(())
    }
}

pub(in crate::cli) fn operation(run: &DryRun<'_>) -> String {
    let name = &run.route.name;
    match &run.route.settings.route {
        None => format!("{name} is not listed, so [defaults] applies."),
        Some(_) if let Some(path) = &run.route.path => format!("{name}, as a request to {path}"),
        Some(route) if route.to_string() == *name => name.to_string(),
        Some(route) => format!("{name} ({route})"),
    }
}

/// The action, and the sentences that explain it.
pub(in crate::cli) fn result(run: &DryRun<'_>) -> (&'static str, String) {
    let passes = |why: &str| ("pass", format!("It passes through unprotected, because {why}"));
    match &run.verdict {
        Ok(Verdict::Protect(())) => ("protect", "It is protected.".to_owned()),
        Ok(Verdict::Pass(pass)) => match pass.reason {
            Reason::Observed => {
                ("observe", format!("It passes through, and shadow mode only observes it. {BELOW}"))
            }
            Reason::Keyless if pass.ignores_key() => {
                passes(&format!("it has no key that this operation can read. {BELOW}"))
            }
            Reason::Keyless => passes(&format!("it has no key. {BELOW}")),
            Reason::Method => passes("only POST and PATCH are protected."),
            Reason::Route if run.route.settings.is_exempt => passes("of protect = false."),
            Reason::Route => passes("of protect = \"listed\"."),
            Reason::Harmless | Reason::Unprotectable => {
                passes("its profile exempts such a message.")
            }
        },
        Err(problem) => {
            let error = error(run.route.settings, problem.clone());
            ("reject", format!("It is rejected with {error}: {}.", problem.detail()))
        }
    }
}

/// The status and code with which the operation sends a problem.
fn error(settings: &OperationSettings, problem: Problem) -> String {
    let code = problem.code().name();
    format!("{} {code}", settings.render_problem(problem).status().as_u16())
}

fn caller(run: &DryRun<'_>) -> String {
    let credential = match run.route.caller_kind(&run.caller.credential) {
        CallerKind::Stable => "a stable passthrough credential".to_owned(),
        CallerKind::Rotating => "a rotating passthrough credential".to_owned(),
        CallerKind::Anonymous => "anonymous".to_owned(),
        CallerKind::Verified | CallerKind::Named => format!("\"{}\"", run.caller.credential),
    };
    let caller = format!("{credential} in tenant \"{}\"", run.caller.tenant);
    match &run.identification {
        Identification::Known => format!("The caller is {caller}."),
        Identification::Remote(setting) => {
            format!("{setting} decides, and was not contacted. The rest assumes {caller}.")
        }
        Identification::Failed(problem) => format!(
            "The caller is unknown ({}); pass a credential with -H. The rest assumes {caller}.",
            problem.detail()
        ),
    }
}

fn key(run: &DryRun<'_>, value: Option<&str>) -> String {
    let settings = run.route.settings;
    let mut text = if settings.keys.natural.is_empty() {
        let headers = settings.headers.iter().map(|name| format!("the header {name}"));
        let fields = settings.keys.client.iter().map(|name| format!("the field {name}"));
        let need = if settings.required { "required" } else { "optional" };
        let fallback = settings.has_fallback_header.then(|| format!("else {FALLBACK_KEY_HEADER}"));
        let places = join(headers.chain(fields).chain(fallback), " or ");
        format!("The key is {need}, and comes from {places}.")
    } else {
        format!("The key is built from {}.", join(&settings.keys.natural, " and "))
    };
    text.extend(value.map(|value| format!(" Here it is {value}.")));
    let forwarded = run.record.as_ref().and_then(|it| it.upstream_key.as_ref());
    if forwarded.is_some_and(|it| !matches!(it, ForwardedKey::Raw(_))) {
        text += " Your API receives a key that is derived from it.";
    }
    text
}

/// Who else can use the key, and who can receive its response.
fn sharing(run: &DryRun<'_>) -> String {
    let (route, credential) = (&run.route, &*run.caller.credential);
    match (route.caller_kind(credential), route.key_space(credential)) {
        _ if run.record.as_ref().is_some_and(|record| record.pieces.is_some()) => format!(
            "Only these pieces of a split cookie get the response. Other or renewed ones get {} \
             for the same key.",
            error(route.settings, Problem::reused(Vec::new()))
        ),
        (CallerKind::Anonymous, _) => {
            "Any anonymous caller who sends the same key and request gets the response.".to_owned()
        }
        _ if credential == ABSENT_CREDENTIAL => format!(
            "Only a request with the same headers and cookies gets the response. Another gets {} \
             for the same key.",
            error(route.settings, Problem::reused(Vec::new()))
        ),
        _ if route.binding(credential).is_some() => format!(
            "Only this credential gets the response. Another or a refreshed one gets {} for the \
             same key.",
            error(route.settings, Problem::reused(Vec::new()))
        ),
        (CallerKind::Stable, _) => "This caller has its own keys, which nobody else shares. A \
            retry with a refreshed token counts as another caller, and executes again; \
            credentials = \"rotating\" prevents that."
            .to_owned(),
        (_, Some(_)) => "This caller has its own keys, which nobody else shares.".to_owned(),
        (_, None) if credential.starts_with(JWT_PREFIX) && !route.settings.callers.shares_keys => {
            format!(
                "The tenant's callers share keys. Another subject gets {} for the same key.",
                error(route.settings, Problem::reused(Vec::new()))
            )
        }
        (_, None) => {
            "The tenant's callers share keys, and can replay each other's responses.".to_owned()
        }
    }
}

fn key_scope(run: &DryRun<'_>, sub_account: &[String]) -> String {
    let settings = run.route.settings;
    let mut text = String::from(match settings.scope {
        KeyScope::Route => "Other operations have separate keys.",
        KeyScope::Account => "Operations with scope = \"account\" share their keys.",
    });
    for (index, source) in settings.scope_by.iter().enumerate() {
        let value = sub_account.get(index).map(|it| format!(" (here {it:?})")).unwrap_or_default();
        text += &format!(" Each value of {source}{value} has separate keys.");
    }
    text
}

fn replay(settings: &OperationSettings) -> String {
    let response = match settings.replay {
        ReplayMode::Snapshot | ReplayMode::SnapshotFreshness => "the same response",
        ReplayMode::Latest => "the latest revision of the response",
        ReplayMode::Redirect => "409 with the response's Location, if it has one,",
    };
    match settings.retention {
        Retention::For(span) => format!("A retry gets {response} for {}.", duration_text(span)),
        Retention::Forever => format!("A retry gets {response} forever."),
    }
}

fn crash(settings: &OperationSettings) -> String {
    let problem = Problem::new(Code::OutcomeIndeterminate, "");
    let error = error(settings, problem.with_status(settings.indeterminate_status));
    let lookup = if settings.reconcile.is_some() { "the reconciler or " } else { "" };
    let blocked = format!("get {error} until {lookup}an operator resolves the key");
    let next = match settings.on_unknown {
        _ if let Some(span) = settings.resume_for() => format!(
            "The request is stored, and any gateway resends it for up to {}. If the handler cannot \
             continue from its journal, retries {blocked}",
            duration_text(span)
        ),
        UnknownRule::Resume(_) => format!(
            "The request is sent again, and the handler continues from its journal. If it cannot, \
             retries {blocked}"
        ),
        UnknownRule::Takeover { downstream_retention, .. } => format!(
            "A retry executes again while the downstreams remember the key ({}). Later retries \
             {blocked}",
            duration_text(downstream_retention)
        ),
        UnknownRule::Expire { .. } => format!(
            "Retries get {error} until the key expires with its retention. Nobody needs to act, \
             but {lookup}an operator can resolve it sooner"
        ),
        UnknownRule::FailClosed | UnknownRule::ResumeWithoutJournal => {
            format!("Nothing executes again: retries {blocked}")
        }
    };
    format!(
        "If your API or the gateway dies during the request, or no response comes within {}, the \
         outcome is unknown. {next}.",
        duration_text(settings.max_execution)
    )
}

fn join(items: impl IntoIterator<Item = impl Display>, separator: &str) -> String {
    items.into_iter().map(|it| it.to_string()).collect::<Vec<_>>().join(separator)
}
