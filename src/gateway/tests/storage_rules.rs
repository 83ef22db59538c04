//! The gateway, shadow mode and middleware give a response the same effect on its key.

use std::sync::Arc;

use bytes::Bytes;
use protocol::Command;
use protocol::command::{Grant, Replay};
use protocol::policy::Effect::{self, Release, Store, Unknown};
use protocol::record::{Record, State};

use super::API_KEY;
use super::authentication::{naming_proxy, unnamed_proxy};
use super::client::Served;
use super::stub::Stub;
use crate::admission::BodyMemory;
use crate::auth::tenant::issuer::{AUDIENCE, ISSUER, Key, claims, jwks, with};
use crate::gateway::embedded::Finished;
use crate::request::redirect::RedirectSource;

/// A status, header lines and a body.
type Reply = (u16, &'static str, &'static str);

const LOST: &str = "upstream connect error or disconnect/reset before headers. reset reason: \
                    connection termination";
const IN_PROGRESS: &str =
    "idempotency-problem: key-in-progress; retryable=?1; executed=unknown\r\n";

const WEBHOOK: &str = "profile = 'webhook'\nstore = { 500 = 'unknown' }";
const OPERATIONS: [&str; 4] = ["", "money = true", "natural_key = ['/id']", WEBHOOK];

/// Each reply with its effect under each of [`OPERATIONS`].
const REPLIES: [(Reply, [Effect; 4]); 13] = [
    ((201, "", "{}"), [Store; 4]),
    ((401, "", ""), [Release; 4]),
    ((422, "", "{}"), [Store, Store, Release, Release]),
    ((500, "", "{}"), [Store, Store, Unknown, Unknown]),
    ((503, "", "busy"), [Release, Unknown, Release, Release]),
    ((503, "", LOST), [Unknown; 4]),
    ((503, "", "no healthy upstream"), [Release, Unknown, Release, Release]),
    ((429, "", ""), [Release, Unknown, Release, Release]),
    ((307, "location: https://shop.test/x/\r\n", ""), [Release; 4]),
    ((307, "location: /receipt\r\n", ""), [Store, Store, Unknown, Release]),
    ((200, "fly-replay: region=ams\r\n", ""), [Release; 4]),
    ((503, "idempotency-outcome: retryable\r\n", ""), [Release; 4]),
    ((409, IN_PROGRESS, "{}"), [Release, Release, Unknown, Release]),
];

/// A kind of caller: the policy that admits it, and its headers.
struct Caller {
    auth: String,
    headers: String,
}

async fn responding((status, lines, body): (u16, &str, &str)) -> Stub {
    let length = body.len();
    let text = format!("HTTP/1.1 {status} X\r\n{lines}content-length: {length}\r\n\r\n{body}");
    Stub::responding(&text).await
}

fn api_key(auth: &str) -> Caller {
    Caller { auth: auth.to_owned(), headers: format!("authorization: Bearer {API_KEY}") }
}

/// What became of a record. Shadow mode stores 504 for an unknown outcome.
fn effect_on(record: &Record) -> Option<Effect> {
    let Record::Live(generation) = record else { return Some(Release) };
    match Replay::stored_in(generation) {
        Some(replay) => Some(if replay.response.status == 504 { Unknown } else { Store }),
        None => matches!(generation.state, State::Indeterminate { .. }).then_some(Unknown),
    }
}

/// The effect of a reply in the gateway, in shadow mode and in middleware.
async fn effects(caller: &Caller, settings: &str, reply: Reply) -> [Effect; 3] {
    let api = responding(reply).await;
    let text = |mode| format!("{}\n[defaults]\nmode = '{mode}'\n{settings}\n", caller.auth);
    let through = async |mode| {
        let served = Served::new(&api, &text(mode)).await;
        let head = format!("POST /x HTTP/1.1\r\nidempotency-key: k\r\n{}", caller.headers);
        served.send_request(&head, r#"{"id":1}"#).await;
        served.backend.until_record(|record| effect_on(record).is_some()).await;
        (effect_on(&served.backend.record().unwrap()).unwrap(), served.backend.clone())
    };
    let ((gateway, backend), (shadow, _)) = (through("enforce").await, through("shadow").await);

    let mut response = http::Response::builder().status(reply.0);
    for (name, value) in reply.1.lines().filter_map(|line| line.split_once(": ")) {
        response = response.header(name, value);
    }
    let policy = Arc::new(super::policy(&text("enforce")));
    let route = policy.matching(&http::Method::POST, "/x");
    let finished = Finished {
        journal: None,
        progress: None,
        steps: None,
        shape: Default::default(),
        redirects: Some(RedirectSource::new(&policy, &route, http::Uri::from_static("/x"))),
        route,
        name: backend.name().unwrap(),
        grant: Grant {
            fence: protocol::Fence::from_number(1),
            token: protocol::Token::new([0; 16]),
        },
        attempt_no: 1,
        response: Some((response.body(()).unwrap().into_parts().0, Some(Bytes::from(reply.2)))),
    };
    let middleware = match finished.command(BodyMemory::new(BodyMemory::DEFAULT)) {
        Command::Complete { .. } => Store,
        Command::Release { .. } => Release,
        _ => Unknown,
    };
    [gateway, shadow, middleware]
}

#[tokio::test]
async fn entry_points_agree_for_every_operation_and_reply() {
    for (reply, expected) in REPLIES {
        for (settings, expected) in OPERATIONS.into_iter().zip(expected) {
            let found = effects(&api_key(""), settings, reply).await;
            assert_eq!(found, [expected; 3], "{settings} {reply:?}");
        }
    }
}

#[tokio::test]
async fn entry_points_agree_on_a_403_for_every_kind_of_caller() {
    let issuer = responding((200, "", &jwks(&[Key::ec().jwk("k")]))).await;
    let jwt = format!(
        "[auth.jwt]\nissuer = '{ISSUER}'\naudience = '{AUDIENCE}'\ntenant = 'acme'\n\
         jwks_url = 'http://{}/keys'",
        issuer.address
    );
    let token = Key::ec().sign(Some("k"), &with(claims(), "exp", u64::MAX.into()));
    let endpoint = responding((200, "x-user: alice\r\n", "")).await;
    let forward = format!(
        "[auth.forward]\nurl = 'http://{}/auth'\ntenant = 'acme'\ncaller_header = 'X-User'",
        endpoint.address
    );
    let passthrough = |kind| format!("[auth.passthrough]\ntenant = 'acme'\ncredentials = '{kind}'");
    let naming = naming_proxy();
    let (user, proxy) = ("authorization: Token a", "x-tenant: acme\r\nx-gateway-secret: hello");
    let caller = |auth: &str, headers: &str| Caller { auth: auth.into(), headers: headers.into() };
    for (caller, settings, expected) in [
        (api_key(""), "", Store),
        (api_key(&passthrough("stable")), "", Store),
        (caller(&jwt, &format!("authorization: Bearer {token}")), "", Store),
        (caller(unnamed_proxy(), proxy), "isolate = 'tenant'", Store),
        (caller(&naming, &format!("{proxy}\r\nx-user: alice")), "", Release),
        (caller(&forward, user), "", Release),
        (caller(&passthrough("stable"), user), "", Release),
        (caller(&passthrough("rotating"), user), "", Release),
        (caller("", "accept: */*"), "tenant = 'acme'", Release),
    ] {
        // The callers of middleware are always authenticated by the application.
        let found = effects(&caller, settings, (403, "", "no")).await;
        assert_eq!(found, [expected, expected, Release], "{}", caller.auth);
        let with_rule = format!("{settings}\nstore = {{ '403' = 'store' }}");
        assert_eq!(effects(&caller, &with_rule, (403, "", "no")).await, [Store; 3]);
    }
}
