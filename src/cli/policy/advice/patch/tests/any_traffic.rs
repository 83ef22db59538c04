//! After any traffic, the patched policy treats every request as before, but for its timeouts.
//!
//! A seed gives a policy and the symptoms that processes report.

use std::iter;
use std::path::Path;

use cluster::stats::Values;
use http::Method;
use protocol::Millis;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::{Patch, applied, parsed};
use crate::advice::ledger::Ledger;
use crate::advice::{Entry, Symptom};
use crate::api::responses::{AdviceList, AdviceView};
use crate::config::Policy;
use crate::request::site::Site;

const SEEDS: u64 = 300;

/// It is in every name that a stranger has chosen.
const STRANGE: &str = "strange";

const AUTH: [&str; 5] = [
    "",
    "[auth.passthrough]\ntenant = 'app'\ncredentials = 'rotating'\n",
    "[auth.passthrough]\ntenant = 'app'\ncredentials = 'stable'\n",
    "[auth.passthrough]\ntenant = 'app'\ncredentials = 'mixed'\nfrom = ['cookie:session']\n",
    "[auth.forward]\ntenant = 'app'\nurl = '/me'\ncaller = 'json:/id'\n",
];
const DEFAULTS: [&str; 4] = [
    "",
    "[defaults]\nscope = 'account'\n",
    "[defaults]\nanswer_within = '5s'\nmax_execution = '20s'\nstore = { 500 = 'unknown' }\n",
    "[defaults]\nmoney = true\n[[service]]\nname = 'shop'\npath = '/orders'\n",
];
const MATCHES: [&str; 5] = [
    "'POST /payments'",
    "['POST /refunds', { match = 'POST /orders/{order}/pay', name = 'pay' }]",
    "'POST /v1/{*rest}'",
    "'POST /v1/{id}'",
    "'PATCH /orders/{order}'",
];
const SETTINGS: [&str; 8] = [
    "",
    "money = true\n",
    "protect = false\n",
    "stream = true\nmax_execution = '15s'\n",
    "answer_within = '2s'\n",
    "answer_within = '2m'\nmax_execution = '10m'\n",
    "natural_key = ['/order']\n",
    "[operation.store]\n409 = 'store'\n[[operation.downstream]]\nidempotent = false\n",
];
const PATHS: [&str; 10] = [
    "/payments",
    "/Payments/",
    "/refunds",
    "/orders",
    "/orders/7",
    "/orders/7/pay",
    "/v1/7",
    "/v1/a/b",
    "/wp1",
    "/strange",
];

fn pick<T: Clone>(random: &mut StdRng, choices: &[T]) -> T {
    choices.choose(random).unwrap().clone()
}

fn policy_text(random: &mut StdRng) -> String {
    let mut text = [pick(random, &AUTH), pick(random, &DEFAULTS)].concat();
    for route in MATCHES {
        if random.random_bool(0.7) {
            text += &format!("[[operation]]\nmatch = {route}\n{}", pick(random, &SETTINGS));
        }
    }
    text
}

fn requests() -> impl Iterator<Item = (Method, &'static str)> {
    let methods = [Method::POST, Method::PATCH, Method::PUT];
    methods.into_iter().flat_map(|method| iter::repeat(method).zip(PATHS))
}

fn site(random: &mut StdRng, policy: &Policy) -> Site {
    let (method, path) = pick(random, &Vec::from_iter(requests()));
    let route = policy.matching(&method, path);
    Site::new(route.settings, route.service, &method, path)
}

fn symptoms() -> Vec<Symptom> {
    let sent = vec![format!("header:x-{STRANGE}"), format!("cookie:{STRANGE}")];
    vec![
        Symptom::StoredRefusal { status: 409 },
        Symptom::UnprovenLimit,
        Symptom::BufferedStream,
        Symptom::LongStream,
        Symptom::SlowResponse,
        Symptom::LargeRequest { limit: 4096 },
        Symptom::LargeStoredRequest,
        Symptom::OversizedRequest,
        Symptom::LargeResponse,
        Symptom::OversizedResponse,
        Symptom::JsonRpcId,
        Symptom::KeyedBatch,
        Symptom::IgnoredKey,
        Symptom::MisspelledKey { header: format!("{STRANGE}-idempotency-key") },
        Symptom::UnlistedCredential { sent: Vec::new() },
        Symptom::UnlistedCredential { sent },
        Symptom::NoReferences,
        Symptom::StoredCredential,
        Symptom::KeylessPayment,
        Symptom::LostCookie { status: 200 },
        Symptom::Unrouted,
        Symptom::OtherCredential,
        Symptom::KeyCollision,
    ]
}

/// The advice of this release, after a process has reported random symptoms.
fn present_advice(random: &mut StdRng, policy: &Policy) -> Vec<AdviceView> {
    let mut report = Values::new();
    for _ in 0..random.random_range(1..150) {
        let key = (site(random, policy), pick(random, &symptoms()));
        let measure = pick(random, &[0, 2_100, 31_000, 70_000, 700_000, u64::MAX]);
        let tally = json!({ "last_seen": 1, "measure": measure, "field": STRANGE });
        report.insert(format!("advice:{}", json!((key, tally))), 1);
    }
    let mut ledger = Ledger::default();
    ledger.merge(&report, true);
    AdviceList::new(&ledger, &policy.clone().into()).advice
}

/// All that the policy decides about a request, and apart from that its two timeouts.
fn treatment(policy: &Policy, method: &Method, path: &str) -> (String, [u64; 2]) {
    let route = policy.matching(method, path);
    let mut settings = (**route.settings).clone();
    let timeouts = [settings.answer_within.get(), settings.max_execution.get()];
    settings.answer_within = Millis::ZERO;
    settings.max_execution = Millis::ZERO;

    let decided = (&route.name, route.service, &settings, &policy.auth);
    (format!("{decided:?}"), timeouts)
}

/// Returns whether the diff changed anything.
fn check(seed: u64) -> bool {
    let random = &mut StdRng::seed_from_u64(seed);
    let text = policy_text(random);
    let before = parsed(&text);

    let advice = present_advice(random, &before);
    for Entry { remedy, condition, lines, commands, .. } in advice.iter().map(|it| &it.entry) {
        let offered = format!("{remedy} {condition} {lines:?} {commands:?}");
        let has_label = offered.contains("POST /{id}");
        let marks_rows = offered.contains("forgotten/");
        assert!(!(offered.contains(STRANGE) || has_label || marks_rows), "seed {seed}: {offered}");
    }

    let diff = Patch::of(Path::new("policy.toml"), &text, &advice).unwrap().diff;
    let after = parsed(&applied(&text, &diff));
    assert_eq!(after.listed().count(), before.listed().count(), "seed {seed}\n{diff}");
    for (method, path) in requests() {
        let (old, old_timeouts) = treatment(&before, &method, path);
        let (new, new_timeouts) = treatment(&after, &method, path);
        assert_eq!(old, new, "seed {seed}: {method} {path}\n{diff}");

        let is_listed = before.matching(&method, path).listed;
        let limits = if is_listed { [35_000, 300_000] } else { [0, 0] };
        for ((old, new), limit) in old_timeouts.into_iter().zip(new_timeouts).zip(limits) {
            assert!((old..=old.max(limit)).contains(&new), "seed {seed}: {method} {path}\n{diff}");
        }
    }
    !diff.is_empty()
}

#[test]
fn patched_policy_names_authenticates_stores_and_releases_as_before() {
    let changed = (0..SEEDS).filter(|seed| check(*seed)).count() as u64;
    assert!(changed > SEEDS / 4, "only {changed} seeds had a diff");
}
