//! The requests of the guide's shop, through oncegate or through a proxy before another store.

use anyhow::{Result, ensure};
use async_trait::async_trait;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, Response, StatusCode, Uri};
use tokio::task::JoinSet;

use crate::http::{Connection, unexpected};
use crate::load::{Client, with_timeout};

const PAYMENTS: &str = "/payments";
/// The API answers a request that has a query with its large response.
const LARGE_PAYMENTS: &str = "/payments?expand=items";
/// The policy refuses a payment without a key, so those requests need another route.
const CARTS: &str = "/carts";

const LARGE_BYTES: usize = 50_000;
const USERS: u32 = 1000;
const STORED_ORDERS: u64 = 1024;
const STORING_CLIENTS: usize = 16;

#[derive(Clone, Copy)]
pub enum Kind {
    New,
    Large,
    Keyless,
    /// Repeats one of the orders that [`store_orders`] has paid.
    Retry,
}

pub struct Buyer {
    connection: Connection,
    kind: Kind,
}

impl Buyer {
    pub async fn connect(endpoint: &str, kind: Kind) -> Result<Self> {
        Ok(Self { connection: Connection::open(endpoint).await?, kind })
    }

    /// Sends an order. Its number decides the key, the user and the body.
    async fn send(&mut self, path: &'static str, order: u64) -> Result<Response<Bytes>> {
        let mut random = fastrand::Rng::with_seed(order);
        let mut request = Request::post(Uri::from_static(path))
            .header(AUTHORIZATION, format!("Bearer user_{:032}", random.u32(..USERS)))
            .header(CONTENT_TYPE, "application/json");
        if path != CARTS {
            request = request.header("idempotency-key", uuid(&mut random));
        }

        let amount = random.u32(100..100_000);
        let body = format!(r#"{{"order_id":"order-{order}","amount":{amount},"currency":"eur"}}"#);
        self.connection.send(request, body.into()).await
    }

    async fn create(&mut self, path: &'static str, order: u64) -> Result<Response<Bytes>> {
        let response = self.send(path, order).await?;
        ensure!(response.status() == StatusCode::CREATED, unexpected(&response));
        Ok(response)
    }
}

#[async_trait]
impl Client for Buyer {
    async fn execute(&mut self) -> Result<()> {
        let new_order = fastrand::u64(STORED_ORDERS..);
        let (path, order) = match self.kind {
            Kind::New => (PAYMENTS, new_order),
            Kind::Large => (LARGE_PAYMENTS, new_order),
            Kind::Keyless => (CARTS, new_order),
            Kind::Retry => (PAYMENTS, fastrand::u64(..STORED_ORDERS)),
        };

        let response = self.create(path, order).await?;
        let is_replayed = response.headers().contains_key("idempotent-replayed");
        ensure!(is_replayed == matches!(self.kind, Kind::Retry), "replayed: {is_replayed}");

        let bytes = response.body().len();
        ensure!((bytes > LARGE_BYTES) == (path == LARGE_PAYMENTS), "a response of {bytes} bytes");
        Ok(())
    }
}

/// Fails if a retry runs again, so that pass-through is not measured by mistake.
pub async fn check_protection(endpoint: &str) -> Result<()> {
    let mut buyer = Buyer::connect(endpoint, Kind::New).await?;
    let order = fastrand::u64(STORED_ORDERS..);
    let first = buyer.create(PAYMENTS, order).await?;

    // Each of the API's responses has its own ID.
    let retry = buyer.send(PAYMENTS, order).await?;
    let is_protected = retry.body() == first.body() || retry.status() == StatusCode::CONFLICT;
    ensure!(is_protected, "{endpoint} did not protect a retry: {}", unexpected(&retry));
    Ok(())
}

/// Pays the orders that [`Kind::Retry`] repeats.
pub async fn store_orders(endpoints: &[String]) -> Result<()> {
    let mut tasks = JoinSet::new();
    for (first, endpoint) in (0..).zip(endpoints.iter().cycle().take(STORING_CLIENTS)) {
        let mut buyer = Buyer::connect(endpoint, Kind::New).await?;
        tasks.spawn(async move {
            for order in (first..STORED_ORDERS).step_by(STORING_CLIENTS) {
                with_timeout(buyer.create(PAYMENTS, order)).await?;
            }
            anyhow::Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

fn uuid(random: &mut fastrand::Rng) -> String {
    format!(
        "{:08x}-{:04x}-4{:03x}-8{:03x}-{:012x}",
        random.u32(..),
        random.u16(..),
        random.u16(..1 << 12),
        random.u16(..1 << 12),
        random.u64(..1 << 48),
    )
}
