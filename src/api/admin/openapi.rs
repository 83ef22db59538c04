//! The admin API's part of the OpenAPI document.

#[derive(utoipa::OpenApi)]
#[openapi(paths(
    super::approval::reject,
    super::clock::accept_clock,
    super::cluster::status,
    super::cluster::transfer,
    super::credential::name_credential,
    super::digest::digest,
    super::erase::erase,
    super::import::import,
    super::members::add_node,
    super::members::move_shard,
    super::members::remove_node,
    super::members::set_address,
    super::operations::operations,
    super::policy::apply_policy,
    super::policy_history::policy_history,
    super::policy_history::abandon_naming,
    super::policy::show_policy,
    super::quarantine::end_quarantine,
    super::shard_sets::reshard,
    super::records::get,
    super::records::list,
    super::resolve::forget,
    super::resolve::resolve,
    super::replicas::replicas,
    super::safe_to_stop::safe_to_stop,
    super::stats::stats,
    super::whoami::whoami,
))]
pub(in crate::api) struct AdminApi;
