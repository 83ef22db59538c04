//! One node in a temporary directory, for `oncegate verify`.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use cluster::Client;
use http::Uri;
use protocol::policy::ResponseSource;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::data_dir::{KEY_FILE, encryption};
use super::{NodePorts, all_ready, apply_changed, context, failed_to, gateway_settings, plans};
use crate::cli::{CliError, InitialPolicy, bind, folder};
use crate::config::Policy;
use crate::config::keyring::Keyring;
use crate::config::reconcile::ReconcilerSettings;
use crate::gateway::dry_run::BODY_BYTES_MAX;
use crate::net::shutdown::{self, Stopper};
use crate::schemes::ClusterPolicy;
use crate::server::memory::MemoryPlan;
use crate::server::open_files::{ConnectionLimits, Workload};
use crate::server::runtime::{
    HostedGateway, HostedNode, ProcessContext, http_runtime, start_nodes, stop_nodes,
};
use crate::store::Store;
use crate::telemetry;

/// Dropping it stops the node and deletes its data.
pub(in crate::cli) struct TemporaryCluster {
    pub(in crate::cli) policy: Arc<ClusterPolicy>,
    pub(in crate::cli) context: ProcessContext,
    nodes: Vec<HostedNode>,
    edge: Stopper,
    directory: TempDir,
}

/// A gateway on threads of its own. Dropping it ends its tasks wherever they are, like a crash.
pub(in crate::cli) struct TemporaryGateway {
    pub(in crate::cli) address: SocketAddr,
    runtime: Option<Runtime>,
}

impl TemporaryCluster {
    /// Runs `policy`, which was read from `text`. A new encryption key replaces its own.
    pub(in crate::cli) async fn start(
        file: &Path,
        policy: &Policy,
        mut text: String,
        reconciler: ReconcilerSettings,
    ) -> Result<Self, CliError> {
        let directory = TempDir::with_prefix("oncegate-verify-");
        let directory = directory.map_err(failed_to("create a temporary directory"))?;
        let keys = encryption(directory.path(), true)?;
        let key_file = directory.path().join(KEY_FILE);
        let own = Keyring::read(&key_file).map_err(CliError::Message)?.primary().id.to_string();
        for id in policy.encryption.required_key.iter().chain(&policy.encryption.digest_key) {
            text =
                text.replace(&id.to_string(), &own).replace(&id.to_string().to_uppercase(), &own);
        }
        let policy = Arc::new(ClusterPolicy::from(Policy::parse(file, &text)?.0));
        let first = InitialPolicy::of(&policy, text);

        let memory = MemoryPlan::apply(None, None, &Default::default());
        let limits = ConnectionLimits::for_process(Workload::Dev { nodes: 1 }, &memory)?;
        let (edge, stop) = shutdown::channel();
        let mut context = context(folder(file), telemetry::metrics()?, stop, memory, limits);
        context.encryption = keys;
        Arc::make_mut(&mut context.runtime).reconciler = reconciler;
        let ports = vec![NodePorts { peers: listen()?.0, api: listen()?.0 }];
        let nodes = start_nodes(plans(directory.path(), ports, &first)?, &context)?;
        let cluster = Self { policy, context, nodes, edge, directory };
        all_ready(vec![cluster.client()]).await?;
        apply_changed(&cluster.client(), first, folder(file), cluster.directory.path()).await?;
        Ok(cluster)
    }

    pub(in crate::cli) async fn gateway(
        &self,
        upstream: &Uri,
        source: ResponseSource,
    ) -> Result<TemporaryGateway, CliError> {
        let (listener, address) = listen()?;
        let mut settings = gateway_settings(address, upstream)?;
        settings.answers_from = source;
        settings.max_request_body = bytesize::ByteSize::b(BODY_BYTES_MAX as u64);
        settings.max_keyed_body = settings.max_request_body;
        let gateway = TemporaryGateway { address, runtime: Some(http_runtime(1)?) };
        let hosted = {
            let _entered = gateway.runtime.as_ref().map(Runtime::enter);
            HostedGateway::start(self.client(), listener.into(), settings, &self.context)?
        };
        hosted.policy_loaded().await;
        Ok(gateway)
    }

    pub(in crate::cli) fn store(&self) -> Store {
        self.context.backend(self.client()).under_policy(&self.policy)
    }

    fn client(&self) -> Client {
        self.nodes[0].client().clone()
    }
}

impl Drop for TemporaryCluster {
    fn drop(&mut self) {
        self.edge.stop();
        stop_nodes(std::mem::take(&mut self.nodes));
    }
}

impl Drop for TemporaryGateway {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn listen() -> Result<(TcpListener, SocketAddr), CliError> {
    let listener = bind((Ipv4Addr::LOCALHOST, 0).into(), "a temporary port")?;
    let address = listener.local_addr().map_err(failed_to("read a port's address"))?;
    Ok((listener, address))
}
