//! The one list of the admin API's handlers, for both its router and its OpenAPI document.

use std::sync::Arc;

use axum::{Router, middleware, routing};

use super::audit_trail;
use crate::api::Api;

macro_rules! routes {
    ($($method:ident $path:literal => $module:ident::$handler:ident,)*) => {
        pub(in crate::api) fn router() -> Router<Arc<Api>> {
            Router::new()
                $(.route($path, routing::$method(super::$module::$handler)))*
                .route_layer(middleware::from_fn(audit_trail::complete))
        }

        #[derive(utoipa::OpenApi)]
        #[openapi(paths($(super::$module::$handler),*))]
        pub(in crate::api) struct AdminApi;
    };
}

routes! {
    get "/v1/admin/record" => records::get,
    get "/v1/admin/records" => records::list,
    post "/v1/admin/records/resolve" => resolve::resolve,
    get "/v1/admin/records/steps" => step_groups::step_groups,
    post "/v1/admin/records/resume" => steer::resume,
    post "/v1/admin/records/pause" => steer::pause,
    post "/v1/admin/records/decide" => steer::decide_step,
    post "/v1/admin/records/accept-database" => accept_database::accept_database,
    post "/v1/admin/records/lookup" => lookup::look_up,
    post "/v1/admin/records/reject" => approval::reject,
    post "/v1/admin/records/forget" => forget::forget,
    post "/v1/admin/records/erase" => erase::erase,
    get "/v1/admin/records/erasure" => erasure::erasure,
    post "/v1/admin/records/import" => import::import,
    get "/v1/admin/audit" => audit::list_audit,
    post "/v1/admin/credential" => credential::name_credential,
    get "/v1/admin/cluster" => cluster::status,
    get "/v1/admin/cluster/digest" => digest::digest,
    get "/v1/admin/cluster/replicas" => replicas::replicas,
    get "/v1/admin/cluster/safe-to-stop" => safe_to_stop::safe_to_stop,
    post "/v1/admin/cluster/transfer" => cluster::transfer,
    post "/v1/admin/cluster/end-quarantine" => quarantine::end_quarantine,
    post "/v1/admin/cluster/accept-clock" => clock::accept_clock,
    post "/v1/admin/cluster/set-address" => members::set_address,
    post "/v1/admin/cluster/add-node" => members::add_node,
    post "/v1/admin/cluster/remove-node" => members::remove_node,
    post "/v1/admin/cluster/drain" => healing::drain,
    post "/v1/admin/cluster/undrain" => healing::undrain,
    post "/v1/admin/cluster/set-dead-after" => healing::set_dead_after,
    post "/v1/admin/cluster/reshard" => shard_sets::reshard,
    post "/v1/admin/cluster/move-shard" => members::move_shard,
    get "/v1/admin/policy" => policy::show_policy,
    post "/v1/admin/policy" => policy::apply_policy,
    get "/v1/admin/policy/history" => policy_history::policy_history,
    get "/v1/admin/policy/advice" => advice::advice,
    post "/v1/admin/policy/abandon" => policy_history::abandon_naming,
    get "/v1/admin/operations" => operations::operations,
    get "/v1/admin/stats" => stats::stats,
    get "/v1/admin/whoami" => whoami::whoami,
}
