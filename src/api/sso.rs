//! The console's single sign-on. These routes need no token and keep no state.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use http::header::CACHE_CONTROL;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::claims::outcome::rendered;
use super::{Api, extract};
use crate::auth::admin::{Authorization, Provider, TokenRequest, Tokens, require_same_origin};
use crate::problem::{Code, Problem};

const BODY_BYTES_MAX: usize = 32 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StartBody {
    /// The console's URL. The provider checks it against those that are registered.
    redirect_uri: String,
    reauthenticate: bool,
}

pub(super) fn routes() -> Router<Arc<Api>> {
    Router::new()
        .route("/console/sso", get(describe))
        .route("/console/sso/start", post(start))
        .route("/console/sso/token", post(token))
}

async fn describe(State(api): State<Arc<Api>>) -> Response {
    uncached(rendered(&json!({ "issuer": api.admins.provider().map(Provider::issuer) })))
}

async fn start(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let (provider, body): (_, StartBody) = receive(&api, request).await?;
    let started: Authorization =
        provider.authorize(&body.redirect_uri, body.reauthenticate).await?;
    Ok(uncached(rendered(&started)))
}

async fn token(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let (provider, body): (_, TokenRequest) = receive(&api, request).await?;
    let tokens: Tokens = provider.exchange(&body, api.backend.wall()).await?;
    Ok(uncached(rendered(&tokens)))
}

async fn receive<T: DeserializeOwned>(
    api: &Api,
    request: Request,
) -> Result<(&Provider, T), Problem> {
    require_same_origin(request.headers())?;
    let provider = api.admins.provider();
    let provider =
        provider.ok_or_else(|| Problem::new(Code::NotFound, "the policy has no [sso]"))?;
    let body = axum::body::to_bytes(request.into_body(), BODY_BYTES_MAX).await;
    let body = body.map_err(|_| Problem::invalid("the body is incomplete or too large"))?;
    Ok((provider, extract::body(&body)?))
}

fn uncached(response: Response) -> Response {
    ([(CACHE_CONTROL, "no-store")], response).into_response()
}
