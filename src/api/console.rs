//! The web console: static files, embedded in the binary, that call the admin API.
//!
//! The files hold no data, so they are served without authentication.

use axum::Router;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::Uri;

use crate::problem::{Code, Problem};

/// Only the console's own files may load or run. Trusted Types without a policy make the browser
/// reject every assignment of a string as markup.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! embed {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("console/assets/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = embed![
    "api.js",
    "audit-export.js",
    "backup.js",
    "chart.js",
    "components.css",
    "components.js",
    "confirm.js",
    "dialogs.js",
    "dom.js",
    "format.js",
    "index.html",
    "keyboard.js",
    "layout.css",
    "logo.svg",
    "main.js",
    "network.js",
    "next.js",
    "operation-filter.js",
    "pages/advice.js",
    "pages/audit.js",
    "pages/cluster.js",
    "pages/manual.js",
    "pages/operations.js",
    "pages/overview.js",
    "pages/queue.js",
    "pages/record.js",
    "pages/resources.js",
    "pages/search.js",
    "record-state.js",
    "release.js",
    "repairs.js",
    "sign-in.js",
    "steps.js",
    "template.js",
    "traffic.js",
    "upstreams.js",
];

/// The pages of the manual to which the console links. They belong to this release, and need no
/// network.
const MANUAL: &[(&str, &str)] =
    &[("docs/guides/advice.md", include_str!("../../docs/guides/advice.md"))];

pub(super) fn router<S: Clone + Send + Sync + 'static>() -> Router<S> {
    Router::new()
        .route("/console", get(serve))
        .route("/console/", get(serve))
        .route("/console/{*file}", get(serve))
}

async fn serve(uri: Uri) -> Result<Response, Problem> {
    let name = uri.path().strip_prefix("/console/").filter(|name| !name.is_empty());
    let name = name.unwrap_or("index.html");
    let Some((_, content)) = FILES.iter().chain(MANUAL).find(|(file, _)| *file == name) else {
        return Err(Problem::new(Code::NotFound, "the console has no such file; open /console"));
    };
    let media_type = match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("md") => "text/plain; charset=utf-8",
        _ => "text/html; charset=utf-8",
    };
    let headers = [
        ("content-type", media_type),
        // A cache could mix the files of two releases.
        ("cache-control", "no-store"),
        ("content-security-policy", CONTENT_SECURITY_POLICY),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "same-origin"),
        ("x-content-type-options", "nosniff"),
        ("x-frame-options", "DENY"),
    ];
    Ok((headers, *content).into_response())
}
