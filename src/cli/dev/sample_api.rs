//! An in-memory orders API, the default upstream of `oncegate dev`.
//!
//! `POST /orders` creates an order and counts the execution, which shows that retries do not
//! execute. `GET /orders` and `GET /orders/{id}` return the orders.
//! `POST /orders?lose_response` creates the order but returns 504, as a proxy that timed out would.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

/// The maximum number of stored orders, which bounds memory to a few megabytes.
const ORDERS_MAX: usize = 10_000;

/// The maximum number of orders in a list response.
const LISTED_MAX: usize = 100;

/// The maximum length of an item name in bytes.
const ITEM_BYTES_MAX: usize = 200;

/// A running sample API. It stops when this is dropped.
#[derive(Debug)]
pub(crate) struct SampleApi {
    address: SocketAddr,
    server: JoinHandle<()>,
}

impl SampleApi {
    /// Serves the sample API on a free loopback port. Must be called within a tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails if the socket cannot be bound.
    pub(crate) async fn start() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let server = tokio::spawn(async move {
            if let Err(error) = axum::serve(listener, router()).await {
                tracing::error!(%error, "the sample orders API stopped");
            }
        });
        Ok(Self { address, server })
    }

    /// The listen address.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for SampleApi {
    fn drop(&mut self) {
        self.server.abort();
    }
}

/// The body of `POST /orders`.
#[derive(Debug, Deserialize)]
struct NewOrder {
    item: String,
    /// In the smallest unit of the currency.
    amount: u64,
    #[serde(default = "default_currency")]
    currency: String,
}

/// A stored order.
#[derive(Clone, Debug, Serialize)]
struct Order {
    id: String,
    item: String,
    amount: u64,
    currency: String,
    status: &'static str,
    /// The execution count at creation. A retry must not increase it.
    execution: u64,
}

#[derive(Debug, Default)]
struct Book {
    executions: u64,
    orders: VecDeque<Order>,
}

impl Book {
    fn add(&mut self, new: NewOrder) -> Order {
        self.executions += 1;
        let order = Order {
            id: format!("ord_{}", self.executions),
            item: new.item,
            amount: new.amount,
            currency: new.currency,
            status: "created",
            execution: self.executions,
        };
        if self.orders.len() == ORDERS_MAX {
            self.orders.pop_front();
        }
        self.orders.push_back(order.clone());
        order
    }
}

/// The lock is held for a few instructions and never across an await.
type Shared = Arc<Mutex<Book>>;

fn router() -> Router {
    Router::new()
        .route("/orders", get(list).post(create))
        .route("/orders/{id}", get(show))
        .with_state(Shared::default())
}

async fn create(
    State(book): State<Shared>,
    RawQuery(query): RawQuery,
    body: Result<Json<NewOrder>, JsonRejection>,
) -> Response {
    let new = match body {
        Ok(Json(new)) => new,
        Err(rejection) => return refuse(rejection.status(), &rejection.body_text()),
    };
    if new.item.is_empty() || new.item.len() > ITEM_BYTES_MAX || new.currency.len() != 3 {
        let why = "item must have 1 to 200 bytes and currency three letters";
        return refuse(StatusCode::UNPROCESSABLE_ENTITY, why);
    }
    let order = book.lock().unwrap_or_else(PoisonError::into_inner).add(new);
    if query.as_deref() == Some("lose_response") {
        return refuse(StatusCode::GATEWAY_TIMEOUT, "the response was lost");
    }
    let location = format!("/orders/{}", order.id);
    (StatusCode::CREATED, [(header::LOCATION, location)], Json(order)).into_response()
}

async fn list(State(book): State<Shared>) -> Response {
    let book = book.lock().unwrap_or_else(PoisonError::into_inner);
    let newest: Vec<&Order> = book.orders.iter().rev().take(LISTED_MAX).collect();
    Json(json!({ "executions": book.executions, "orders": newest })).into_response()
}

async fn show(State(book): State<Shared>, Path(id): Path<String>) -> Response {
    let book = book.lock().unwrap_or_else(PoisonError::into_inner);
    match book.orders.iter().find(|order| order.id == id) {
        Some(order) => Json(order).into_response(),
        None => refuse(StatusCode::NOT_FOUND, "no such order"),
    }
}

fn refuse(status: StatusCode, why: &str) -> Response {
    (status, Json(json!({ "error": why }))).into_response()
}

fn default_currency() -> String {
    "EUR".into()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use http_body_util::BodyExt;
    use tower::ServiceExt;

    use super::*;

    async fn send_request(
        router: &Router,
        method: &str,
        path: &str,
        body: &str,
    ) -> (Response<()>, String) {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONTENT_TYPE, "application/json")
            .body(Body::from(body.to_owned()))
            .unwrap();
        let (parts, body) = router.clone().oneshot(request).await.unwrap().into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        (Response::from_parts(parts, ()), String::from_utf8(bytes.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn an_order_is_created_counted_and_found_again() {
        let router = router();
        let book = r#"{"item":"book","amount":1200}"#;
        let (created, body) = send_request(&router, "POST", "/orders", book).await;
        assert_eq!(created.status(), 201);
        assert_eq!(created.headers()[header::LOCATION], "/orders/ord_1");
        let order: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!(order["execution"], 1);

        let (found, same) = send_request(&router, "GET", "/orders/ord_1", "").await;
        assert_eq!((found.status().as_u16(), same), (200, body));

        send_request(&router, "POST", "/orders", book).await;
        let (_, all) = send_request(&router, "GET", "/orders", "").await;
        let all: serde_json::Value = serde_json::from_str(&all).unwrap();
        assert_eq!(all["executions"], 2);
        assert_eq!(all["orders"][0]["id"], "ord_2");
    }

    #[tokio::test]
    async fn a_bad_order_is_refused_and_not_counted() {
        let router = router();
        for bad in
            ["", "{", r#"{"item":""}"#, r#"{"item":"","amount":1}"#, r#"{"item":"a","amount":-1}"#]
        {
            let (refused, _) = send_request(&router, "POST", "/orders", bad).await;
            assert!(refused.status().is_client_error(), "{bad}: {}", refused.status());
        }
        let (missing, _) = send_request(&router, "GET", "/orders/ord_1", "").await;
        assert_eq!(missing.status(), 404);
    }

    #[test]
    fn the_book_is_bounded() {
        let mut book = Book::default();
        for amount in 0..ORDERS_MAX as u64 + 5 {
            book.add(NewOrder { item: "a".into(), amount, currency: "EUR".into() });
        }
        assert_eq!(book.orders.len(), ORDERS_MAX);
        assert_eq!(book.orders[0].execution, 6);
        assert_eq!(book.executions, ORDERS_MAX as u64 + 5);
    }
}
