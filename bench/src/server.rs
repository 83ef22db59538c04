//! Connects to the server under test and creates its clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::keys::Catalog;
use crate::load::{Client, with_timeout};
use crate::options::{Case, Driver, Options};
use crate::responses::Responses;
use crate::stores::{Store, etcd, nats, oncegate, postgres, redis};
use crate::workloads::Workload;
use crate::workloads::claims::{Operation, StoreClient, preload, preload_cold};
use crate::workloads::contend::Race;
use crate::workloads::payments::{self, Buyer, Kind};
use crate::workloads::proxy::ProxyClient;

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const READY_INTERVAL: Duration = Duration::from_millis(200);

/// How many times more keys the cold workload reads. At the default, they exceed the block cache.
const COLD_FACTOR: usize = 4;

pub enum Server {
    Store {
        store: Box<dyn Store>,
        catalog: Arc<Catalog>,
        responses: Arc<Responses>,
        batch_size: usize,
    },
    Proxy {
        endpoint: String,
    },
    Payments {
        endpoints: Vec<String>,
        has_orders: bool,
    },
}

impl Server {
    /// Waits until the server is ready.
    pub async fn connect(options: &Options) -> Result<Self> {
        let responses = options.responses.as_deref().map(Responses::read).transpose()?;
        let responses = Arc::new(responses.unwrap_or_default());
        when_ready(|| Self::try_connect(options, Arc::clone(&responses))).await
    }

    /// Stores the records that `workload` replays.
    pub async fn preload(&mut self, workload: Workload, keys: usize) -> Result<()> {
        if let Self::Payments { endpoints, has_orders } = self
            && workload == Workload::Retry
            && !*has_orders
        {
            payments::store_orders(endpoints).await?;
            *has_orders = true;
        }

        let Self::Store { store, catalog, responses, .. } = self else { return Ok(()) };
        *catalog = Arc::new(match workload {
            Workload::Replay => preload(store.as_ref(), keys, responses).await?,
            Workload::Cold => preload_cold(store.as_ref(), COLD_FACTOR * keys, responses).await?,
            _ => return Ok(()),
        });
        Ok(())
    }

    async fn try_connect(options: &Options, responses: Arc<Responses>) -> Result<Self> {
        let endpoints = &options.endpoints;
        match options.driver {
            Driver::Http => {
                ProxyClient::passthrough(&endpoints[0]).await?.execute().await?;
                Ok(Self::Proxy { endpoint: endpoints[0].clone() })
            }
            Driver::Payments => {
                for endpoint in endpoints {
                    payments::check_protection(endpoint).await?;
                }
                Ok(Self::Payments { endpoints: endpoints.clone(), has_orders: false })
            }
            driver => Ok(Self::Store {
                store: open_store(driver, endpoints).await?,
                catalog: Arc::default(),
                responses,
                batch_size: options.batch_size.get(),
            }),
        }
    }

    /// Connects the clients of a case, and returns the race that contending clients share.
    pub async fn clients(&self, case: Case) -> Result<(Vec<Box<dyn Client>>, Arc<Race>)> {
        let (mut clients, race) = (Vec::new(), Race::new(case.clients));
        for index in 0..case.clients {
            clients.push(with_timeout(self.client(case.workload, index, &race)).await?);
        }
        Ok((clients, race))
    }

    async fn client(
        &self,
        workload: Workload,
        index: usize,
        race: &Arc<Race>,
    ) -> Result<Box<dyn Client>> {
        match self {
            Self::Proxy { endpoint } => Ok(Box::new(match workload {
                Workload::Passthrough => ProxyClient::passthrough(endpoint).await?,
                Workload::Protected | Workload::Overload => {
                    ProxyClient::protected(endpoint).await?
                }
                _ => bail!("a proxy supports only the passthrough, protected and overload cases"),
            })),
            Self::Payments { endpoints, .. } => {
                let kind = match workload {
                    Workload::Payment => Kind::New,
                    Workload::Retry => Kind::Retry,
                    Workload::Keyless => Kind::Keyless,
                    Workload::Large => Kind::Large,
                    _ => bail!("this server has only the payment, retry, keyless and large cases"),
                };
                Ok(Box::new(Buyer::connect(&endpoints[index % endpoints.len()], kind).await?))
            }
            Self::Store { store, catalog, responses, batch_size } => {
                let session = store.session(index).await?;
                let operation = match workload {
                    Workload::Claim => Operation::Claim,
                    Workload::Cycle => Operation::Cycle(Arc::clone(responses)),
                    Workload::Replay | Workload::Cold => {
                        Operation::Replay(Arc::clone(catalog), Arc::clone(responses))
                    }
                    Workload::Batch => Operation::Batch(*batch_size),
                    Workload::Contend => return Ok(race.client(session)),
                    Workload::Passthrough | Workload::Protected | Workload::Overload => {
                        bail!("this workload needs a proxy, such as oncegate+gateway")
                    }
                    Workload::Payment | Workload::Retry | Workload::Keyless | Workload::Large => {
                        bail!("this workload needs the guide's policy, as in oncegate+guide")
                    }
                };
                Ok(Box::new(StoreClient::new(session, operation)))
            }
        }
    }
}

/// Repeats `attempt` until it succeeds, for as long as a server may take to start.
pub async fn when_ready<T, F>(attempt: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        match with_timeout(attempt()).await {
            Ok(ready) => return Ok(ready),
            Err(error) if Instant::now() > deadline => return Err(error.context("not ready")),
            Err(_) => tokio::time::sleep(READY_INTERVAL).await,
        }
    }
}

/// Connects to a store, and creates its table or bucket.
pub async fn open_store(driver: Driver, endpoints: &[String]) -> Result<Box<dyn Store>> {
    let store: Box<dyn Store> = match driver {
        Driver::Oncegate => Box::new(oncegate::Oncegate { endpoints: endpoints.to_vec() }),
        Driver::Etcd => Box::new(etcd::Etcd::connect(endpoints).await?),
        Driver::Nats => Box::new(nats::Nats::connect(endpoints).await?),
        Driver::Redis => Box::new(redis::Redis::new(&endpoints[0])?),
        Driver::Postgres => Box::new(postgres::Postgres::new(&endpoints[0])?),
        Driver::Http | Driver::Payments => bail!("this driver is for a proxy, and not for a store"),
    };
    store.prepare().await?;
    Ok(store)
}
