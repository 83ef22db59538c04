//! Django REST framework under gunicorn keeps its own authentication behind the gateway.

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use http::Method;
use serde_json::json;
use tempfile::TempDir;

use crate::access::passthrough_auth::{passthrough, post};
use crate::support::app::App;
use crate::support::cluster::Setup;
use crate::support::http::{HttpResponse, send};
use crate::support::{run, tools};

const ALICE: &[(&str, &str)] = &[("authorization", "Token alicetok")];
const BOB: &[(&str, &str)] = &[("authorization", "Token bobtok")];

async fn django() -> (TempDir, App) {
    let mut command = Command::new(tools::python("django"));
    let folder = tempfile::tempdir().unwrap();
    command.current_dir(tools::app("django")).env("DATABASE", folder.path().join("db"));
    command.env("HOME", folder.path());
    command.args(["-m", "gunicorn", "--preload", "--log-level=warning", "app:create()"]);
    let app = App::start(|address| {
        command.arg(format!("--bind={address}"));
        command
    });
    (folder, app.await)
}

struct Session {
    cookie: String,
    csrf: String,
}

impl Session {
    /// Submits the framework's login form through the gateway.
    async fn login(gateway: SocketAddr, user: &str) -> Self {
        let form = send(gateway, Method::GET, "/login/", &[], "").await.unwrap();
        let csrf = cookie(&form, "csrftoken=");
        let sent = format!("csrftoken={csrf}");
        let headers = [("cookie", &*sent), ("content-type", "application/x-www-form-urlencoded")];
        let body = format!("username={user}&password={user}&csrfmiddlewaretoken={csrf}");
        let login = send(gateway, Method::POST, "/login/", &headers, body).await.unwrap();
        let (csrf, id) = (cookie(&login, "csrftoken="), cookie(&login, "sessionid="));
        Self { cookie: format!("csrftoken={csrf}; sessionid={id}"), csrf }
    }

    fn headers(&self) -> [(&str, &str); 2] {
        [("cookie", &self.cookie), ("x-csrftoken", &self.csrf)]
    }
}

fn cookie(response: &HttpResponse, prefix: &str) -> String {
    let mut lines = response.headers.get_all("set-cookie").iter();
    let value = lines.find_map(|it| it.to_str().ok()?.strip_prefix(prefix)?.split(';').next());
    value.unwrap_or_else(|| panic!("no {prefix} in {response:?}")).to_owned()
}

/// Asserts which execution's response a caller receives.
async fn assert_order(gateway: SocketAddr, headers: &[(&str, &str)], user: &str, number: u32) {
    let response = post(gateway, "/orders", headers).await;
    assert_eq!(response.json(), json!({ "number": number, "user": user }));
    assert_eq!(response.status, 201);
}

#[test]
#[ignore = "needs Django"]
fn django_users_with_the_same_key_get_only_their_own_responses() {
    run(async {
        let (_folder, app) = django().await;
        let cluster = Setup::single(passthrough("stable"), app.address).start().await;
        let gateway = cluster.gateway(0);
        let alice = Session::login(gateway, "alice").await;
        let bob = Session::login(gateway, "bob").await;
        let without_csrf = post(gateway, "/orders", &alice.headers()[..1]).await;
        assert!(without_csrf.status == 403 && without_csrf.text().contains("CSRF"));
        for _ in 0..2 {
            assert_order(gateway, ALICE, "alice", 1).await;
            assert_order(gateway, BOB, "bob", 2).await;
            assert_order(gateway, &alice.headers(), "alice", 3).await;
            assert_order(gateway, &bob.headers(), "bob", 4).await;
            let invalid = post(gateway, "/orders", &[("authorization", "Token wrong")]).await;
            assert_eq!((invalid.status.as_u16(), invalid.is_replay()), (401, false));
            assert_eq!(post(gateway, "/orders", &[]).await.code(), "unauthenticated");
        }
    });
}

#[test]
#[ignore = "needs Django"]
fn a_new_django_session_cannot_repeat_a_rotating_key() {
    run(async {
        let (_folder, app) = django().await;
        let cluster = Setup::single(passthrough("rotating"), app.address).start().await;
        let gateway = cluster.gateway(0);
        assert_eq!(post(gateway, "/orders", &[("cookie", "sessionid=expired")]).await.status, 401);
        let first = Session::login(gateway, "alice").await;
        assert_order(gateway, &first.headers(), "alice", 1).await;
        let second = Session::login(gateway, "alice").await;
        for other in [BOB, &second.headers()] {
            assert_eq!(post(gateway, "/orders", other).await.code(), "key-reused");
        }
        assert_order(gateway, &first.headers(), "alice", 1).await;
        assert_order(app.address, BOB, "bob", 2).await;
    });
}

#[test]
#[ignore = "needs Django"]
fn forward_auth_follows_a_django_user_across_credentials_until_revocation() {
    run(async {
        let (_folder, app) = django().await;
        let policy = format!(
            "[auth.forward]\nurl = 'http://{}/whoami'\ntenant = 'app'\ncache = '0s'\n\
             caller_header = 'X-User-Id'\nfrom = ['header:Authorization', 'cookie:sessionid']\n",
            app.address
        );
        let cluster = Setup::single(policy, app.address).start().await;
        let gateway = cluster.gateway(0);
        let session = Session::login(gateway, "alice").await;
        assert_eq!(post(gateway, "/orders", &session.headers()[..1]).await.status, 403);
        assert_order(gateway, ALICE, "alice", 1).await;
        assert_order(gateway, BOB, "bob", 2).await;
        assert_eq!(send(gateway, Method::DELETE, "/token", ALICE, "").await.unwrap().status, 204);
        assert_eq!(post(gateway, "/orders", ALICE).await.code(), "unauthenticated");
        assert_order(gateway, &session.headers(), "alice", 1).await;
    });
}

#[test]
#[ignore = "needs Django"]
fn dev_passes_django_credentials_through_without_configuration() {
    run(async {
        let (folder, app) = django().await;
        let mut dev = App::start(|address| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
            command.args(["dev", "--nodes=1", "--api=127.0.0.1:0", &format!("--listen={address}")]);
            command.arg(format!("--upstream=http://{}", app.address));
            command.current_dir(folder.path()).stdout(Stdio::null());
            command
        })
        .await;
        let session = Session::login(dev.address, "bob").await;
        assert_order(dev.address, &session.headers(), "bob", 1).await;
        dev.restart().await;
        assert_order(dev.address, &session.headers(), "bob", 1).await;
        for other in [ALICE, BOB] {
            assert_eq!(post(dev.address, "/orders", other).await.code(), "key-reused");
        }
    });
}
