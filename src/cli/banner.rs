//! The startup banner of `oncegate dev`: addresses and example requests.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use http::Uri;

/// What the built-in policy means for an API with many customers.
const ROTATING_CREDENTIALS: &str = "\n\
    Without --policy, keys must be unique across customers, as UUIDs are. A retry with another\n\
    token or cookie gets 422, and does not execute.\n\
    To write a policy that fits your callers, run `oncegate policy init`.\n";

const ADVICE: &str = "\n\
    Send your clients' requests and retries to the gateway. Routes that need attention, and what\n\
    to check, appear here. `oncegate policy advice` shows what happened on every route.\n";

/// The values shown in the banner.
pub(super) struct Banner<'a> {
    pub(super) gateway: SocketAddr,
    /// The API address of each node, ordered by node ID.
    pub(super) apis: &'a [SocketAddr],
    pub(super) data_dir: &'a Path,
    pub(super) upstream: &'a Uri,
    /// Whether the upstream is the built-in sample API.
    pub(super) sample: bool,
    /// Whether the user supplied the policy, in which case its API keys are unknown.
    pub(super) own_policy: bool,
    /// The file with the admin token, if the user's policy lists no admin.
    pub(super) token_file: Option<&'a Path>,
}

pub(super) fn print(banner: &Banner<'_>) {
    let text = text(banner, &format!("try-{:016x}", rand::random::<u64>()));
    // Keep running if stdout is closed, as with `| head`.
    let _ = super::output::write(io::stdout(), format_args!("{text}\n"));
}

/// Renders the banner. `key` is new on each start so that the examples work after a restart.
fn text(banner: &Banner<'_>, key: &str) -> String {
    let Banner { gateway, apis, data_dir, .. } = banner;
    let nodes = apis.len();
    let kind = if banner.sample { "sample orders API" } else { "upstream" };
    let upstream = banner.upstream.authority().map_or("", |it| it.as_str());
    let mut text =
        format!("oncegate is running: {nodes} node(s), data in {}\n\n", data_dir.display());
    text += &format!("  gateway     http://{gateway}  ->  {kind} at http://{upstream}\n");
    for (api, id) in apis.iter().zip(1..) {
        text += &format!("  claims API  http://{api}  (node {id})\n");
    }
    if let Some(api) = apis.first() {
        text += &format!("  console     http://{api}/console\n");
    }
    if !banner.own_policy {
        text += "  tenant      dev, API key dev\n";
        if !banner.sample {
            text += "              other credentials are passed through to your API\n";
        }
        text += "  admin       dev, token dev-admin (for the console and `oncegate records`)\n";
    }
    if let Some(file) = banner.token_file {
        text += &format!("  admin       the token is in {}\n", file.display());
    }
    if !banner.own_policy && !banner.sample {
        text += ROTATING_CREDENTIALS;
    }
    if !banner.sample {
        text += ADVICE;
    }
    let path = if banner.sample { "/orders" } else { "/your/path" };
    let api_key = if banner.own_policy { "YOUR-TOKEN" } else { "dev" };
    let url = format!("http://{gateway}{path}");
    let line = |url: &str, key: &str, amount: u32| {
        format!(
            "curl -i {url} -H 'Authorization: Bearer {api_key}' \
             -H 'Idempotency-Key: {key}' -H 'Content-Type: application/json' \
             -d '{{\"item\":\"book\",\"amount\":{amount}}}'\n"
        )
    };
    text += "\nTry it. The first request executes:\n\n";
    text += &line(&url, key, 1200);
    text += "\nA retry does not execute. It receives the stored response (Idempotent-Replayed: \
             true):\n\n";
    text += &line(&url, key, 1200);
    text += "\nThe same key with a different body is rejected (422 key-reused):\n\n";
    text += &line(&url, key, 9900);
    if banner.sample {
        text += "\nIf the response is lost, the key becomes indeterminate. Resolve it in the \
                 console:\n\n";
        text += &line(&format!("'{url}?lose_response'"), &format!("{key}-lost"), 4500);
    } else if let Some(api) = apis.first().filter(|_| !banner.own_policy) {
        text += "\nA claim that is never completed becomes indeterminate. Resolve it in the \
                 console:\n\n";
        text += &abandoned_claim(*api, api_key, key);
    }
    text += "\nPress Ctrl-C to stop.";
    text
}

/// A command that produces an indeterminate key without calling the user's own API.
fn abandoned_claim(api: SocketAddr, api_key: &str, key: &str) -> String {
    let claim = serde_json::json!({
        "operation": "demo", "key": key, "attempt": key, "lease": "2s", "payload": {}
    });
    format!(
        "curl -i http://{api}/v1/claims -H 'Authorization: Bearer {api_key}' \
         -H 'Content-Type: application/json' -d '{claim}'\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples_show_a_request_a_retry_a_changed_body_and_a_lost_response() {
        let upstream = Uri::from_static("http://127.0.0.1:4000");
        let banner = Banner {
            gateway: "127.0.0.1:8080".parse().unwrap(),
            apis: &["127.0.0.1:7201".parse().unwrap(), "127.0.0.1:7202".parse().unwrap()],
            data_dir: Path::new(".oncegate"),
            upstream: &upstream,
            sample: true,
            own_policy: false,
            token_file: None,
        };
        let text = text(&banner, "try-1");
        let lines: Vec<&str> = text.lines().filter(|line| line.starts_with("curl ")).collect();
        assert_eq!(lines.len(), 4);
        assert!(lines[3].contains("?lose_response") && lines[3].contains("try-1-lost"));
        assert!(text.contains("http://127.0.0.1:7201/console"));
        assert_eq!(lines[0], lines[1]);
        assert_ne!(lines[1], lines[2]);
        assert!(lines.iter().all(|line| line.contains("Idempotency-Key: try-1")));
        assert!(text.contains("http://127.0.0.1:7202  (node 2)"));

        // The user's policy does not list the API key that the claims API would need.
        for own_policy in [false, true] {
            let text = super::text(&Banner { sample: false, own_policy, ..banner }, "try-1");
            assert_eq!(text.contains("/v1/claims"), !own_policy, "{text}");
        }
    }
}
