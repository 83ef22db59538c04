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
}

impl Server {
    /// Waits until the server is ready.
    pub async fn connect(options: &Options) -> Result<Self> {
        let responses = options.responses.as_deref().map(Responses::read).transpose()?;
        let responses = Arc::new(responses.unwrap_or_default());
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            match with_timeout(Self::try_connect(options, Arc::clone(&responses))).await {
                Ok(server) => return Ok(server),
                Err(error) if Instant::now() > deadline => return Err(error.context("not ready")),
                Err(_) => tokio::time::sleep(READY_INTERVAL).await,
            }
        }
    }

    /// Stores the records that `workload` replays.
    pub async fn preload(&mut self, workload: Workload, keys: usize) -> Result<()> {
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
        let store: Box<dyn Store> = match options.driver {
            Driver::Oncegate => Box::new(oncegate::Oncegate { endpoints: endpoints.clone() }),
            Driver::Etcd => Box::new(etcd::Etcd::connect(endpoints).await?),
            Driver::Nats => Box::new(nats::Nats::connect(endpoints).await?),
            Driver::Redis => Box::new(redis::Redis::new(&endpoints[0])?),
            Driver::Postgres => Box::new(postgres::Postgres::new(&endpoints[0])?),
            Driver::Http => {
                ProxyClient::passthrough(&endpoints[0]).await?.execute().await?;
                return Ok(Self::Proxy { endpoint: endpoints[0].clone() });
            }
        };
        store.prepare().await?;
        Ok(Self::Store {
            store,
            catalog: Arc::default(),
            responses,
            batch_size: options.batch_size.get(),
        })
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
                };
                Ok(Box::new(StoreClient::new(session, operation)))
            }
        }
    }
}
