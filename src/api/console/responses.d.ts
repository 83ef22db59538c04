// Generated from the admin API's types by `cargo test --lib console_types`.

type AdminIdentity = {
  name: string;
  now: string;
  operator_tenants?: Array<string> | null;
  role: string;
  tenants?: Array<string> | null;
};

type AdminRecord = RecordIdentity & RecordView & DetailsView & {
  attempt_runs?: Array<AttemptRun>;
  next?: NextView | null;
  pending_approval?: PendingApproval | null;
  progress?: ProgressView | null;
  reconciler?: ReconcilerView | null;
  releasable_at?: string | null;
  sender_unproven?: boolean;
  timeline?: Array<AttemptView>;
};

type AdviceEntry = {
  commands?: string | null;
  condition: string;
  cost: string;
  lines?: string | null;
  remedy: string;
  symptom: string;
};

type AdviceList = {
  advice: Array<AdviceView>;
  idle_money_routes?: Array<RouteView>;
  routes?: Array<RouteView> | null;
  uncounted_processes?: number;
};

type AdviceView = AdviceEntry & {
  code: string;
  count: number;
  last_seen_at: string;
  manual?: string;
  route: string;
};

type ApprovalAction = "release" | "forget" | "correct" | "decide" | "resume" | "accept";

type AttemptRun = {
  cause?: string | null;
  error?: string | null;
  first: number;
  last: number;
  outcome: string;
  step?: string | null;
};

type AttemptView = {
  at: string;
  attempt: number;
  cause?: string | null;
  error?: string | null;
  fence: number;
  gateway?: string | null;
  outcome: string;
  request_id?: string | null;
  step?: string | null;
  trace_id?: string | null;
  upstream_key?: string | null;
  upstream_status?: number | null;
};

type AuditAction = {
  action: string;
  by: string;
  details: Record<string, unknown>;
  error?: string | null;
  log_id?: string | null;
  operation?: string | null;
  outcome: AuditOutcome;
  reason?: string | null;
  record?: string | null;
  tenant?: string | null;
};

type AuditEntry = AuditAction & {
  at: string;
  id: string;
  key?: string | null;
};

type AuditOutcome = "succeeded" | "failed" | "unknown";

type AuditPage = {
  entries: Array<AuditEntry>;
  next?: string | null;
};

type BacklogRefusalView = {
  node?: number | null;
  reason: string;
  resource: string;
};

type BackupView = {
  bytes: number;
  complete_until?: string | null;
  error?: string | null;
  lag_ms: number;
  location: string;
  stopped?: boolean;
};

type CauseGroup = {
  actor: string;
  cause?: string | null;
  operation?: string | null;
  requests: number;
  route: string;
  since: string;
  until: string;
  upstream_status?: number | null;
};

type CertificateView = {
  expires_at: string;
  file: string;
  process: string;
};

type ClockStepView = {
  cluster_time: string;
  needs_acceptance: boolean;
  step_ms: number;
};

type ClockView = {
  offset_ms?: number | null;
  step?: ClockStepView | null;
  trusted: boolean;
};

type ClusterView = {
  backup?: BackupView | null;
  clock: ClockView;
  expiring_certificates?: Array<CertificateView>;
  feature_version: FeatureVersionView;
  former_namings?: NamingProgress | null;
  healing?: HealingView | null;
  hold?: string | null;
  lost_upstreams?: Array<LostUpstreamView>;
  network?: NetworkView;
  node?: number | null;
  nodes: Array<NodeView>;
  quarantine?: QuarantineView | null;
  resources?: Array<ResourceView>;
  shard_sets?: Array<ShardSetView>;
  shards: Array<ShardView>;
  stopped_payments?: Array<StoppedPaymentsView>;
  storage?: StorageView | null;
};

type Decider = "journal" | "takeover" | "lookup" | "operator";

type Decision = {
  at: string;
  by: string;
  fence: number;
  forced: boolean;
  generation: number;
  reason: string;
  verdict: string;
};

type DetailsView = {
  cause?: string | null;
  gateway?: string | null;
  gateway_node?: number | null;
  gateway_region?: string | null;
  gateway_unreachable?: boolean;
  key_derived?: boolean;
  method?: string | null;
  path?: string | null;
  references?: Record<string, string>;
  request_id?: string | null;
  trace_id?: string | null;
  upstream_key?: string | null;
  upstream_status?: number | null;
};

type DrainingNaming = {
  awaits_shards?: boolean;
  expires_at_ms?: number | null;
  id?: number;
  operations?: Array<string>;
  permanent_records?: number;
  raises_retention?: boolean;
  records?: number | null;
  tenants?: Array<string>;
};

type DuplicateView = {
  accepted: string;
  rejected: string;
};

type EndedScopeView = {
  ended_at: string;
  ended_by: string;
  operation?: string | null;
  reason: string;
  tenant?: string | null;
};

type FailedCheckView = {
  path: string;
  status: number;
};

type FeatureVersionView = {
  active: number;
  held_by?: Array<number>;
  supported: number;
  waiting_for: Array<string>;
};

type HeaderTerms = {
  echoed: boolean;
  fallback?: string | null;
  key_from?: Array<string>;
  key_max_bytes: number;
  names: Array<string>;
  natural_key?: Array<string>;
  quoted: boolean;
  required: boolean;
};

type HealingView = {
  dead: Array<number>;
  dead_after_ms: number;
  drained: Array<number>;
  slow: Array<number>;
  under_replicated: Array<number>;
};

type HeldKeysView = {
  complete: boolean;
  count: number;
};

type HolderView = {
  amount: number;
  operation?: string | null;
  tenant: string;
};

type LinkView = {
  backlog_ms: number;
  from: number;
  loss?: number | null;
  needs_bbr: boolean;
  to: number;
};

type LookupVerdict = {
  error?: string | null;
  result: string;
};

type LostUpstreamView = {
  failed_check?: FailedCheckView | null;
  last_seen_at?: string | null;
  outdated?: boolean;
  process: string;
  region?: string | null;
  service: string;
  uses_backup: boolean;
};

type MismatchTerms = RefusalTerms & {
  headers: Array<string>;
  ignore: Array<string>;
  only?: Array<string> | null;
};

type NamingProgress = {
  count?: number;
  namings?: Array<DrainingNaming>;
  records?: number;
};

type NetworkView = {
  links?: Array<LinkView>;
  refusals?: Array<BacklogRefusalView>;
  round_trips: Array<RoundTripView>;
  slow_disks?: Array<SlowDiskView>;
  troubled_links: Array<TroubledLinkView>;
  warning?: string | null;
};

type NextView = {
  actor: string;
  advice: string;
  at?: string | null;
  reason: string;
};

type NodeReplicas = {
  fault?: string | null;
  id: number;
  lag: Record<string, number>;
};

type NodeStats = {
  disk_free_bytes?: number | null;
  disk_reserve_bytes?: number | null;
  store_bytes: number;
  version?: string | null;
};

type NodeStorageView = {
  disk_bytes: number;
  disk_limit_bytes: number;
  growth_bytes_per_hour: number;
  growth_keys_per_hour: number;
  id: number;
  keys: number;
  memory_bytes: number;
  memory_limit_bytes: number;
  state: string;
  usage: number;
};

type NodeView = {
  addr: string;
  connected: boolean;
  duplicates?: Array<DuplicateView>;
  ephemeral_storage?: string | null;
  fault?: string | null;
  fit: boolean;
  id: number;
  leads: number;
  region: string;
  replicas: number;
  standing: string;
  unverified_copies?: Array<UnverifiedCopyView>;
  zone?: string | null;
};

type OperationList = {
  operations: Array<OperationSummary>;
};

type OperationStats = {
  errors: Record<string, number>;
  execution_p99_ms?: number | null;
  held_p99_ms?: number | null;
  lease_ms?: number | null;
  passed_errors: number;
  requests: Record<string, number>;
  shadow: Record<string, number>;
  stopped: boolean;
  unprotected: number;
};

type OperationSummary = {
  lease_ms: number;
  mode: string;
  money: boolean;
  name: string;
  reconciled: boolean;
  second_approval: boolean;
  terms: OperationTerms;
};

type OperationTerms = {
  answer_within_ms: number;
  concurrency: RefusalTerms;
  echo_headers?: Array<string>;
  error_body: string;
  header: HeaderTerms;
  max_execution_ms: number;
  method?: string | null;
  mismatch: MismatchTerms;
  name?: string | null;
  path?: string | null;
  profile: string;
  replay: ReplayTerms;
  respond?: string | null;
  retention_ms: RetentionTerms;
  scope: ScopeTerms;
  stream?: boolean;
  unknown: UnknownTerms;
  wait_ms?: number | null;
};

type OutlookView = {
  decided_by: Decider;
  decided_until?: string | null;
  ends_at?: string | null;
  operation: string;
  reason?: string | null;
};

type PendingApproval = {
  abandon?: boolean;
  action: ApprovalAction;
  at: string;
  by: string;
  expires_at: string;
  finding?: StepFinding | null;
  force: boolean;
  id?: string;
  new_key?: boolean;
  reason: string;
};

type ProgressView = {
  as_of_attempt?: number | null;
  can_resume: boolean;
  database?: string | null;
  decision?: StepDecisionView | null;
  error?: string | null;
  finished: number;
  lost_steps?: Array<StepView>;
  message?: string | null;
  omitted: number;
  other_database?: string | null;
  paused_by?: string | null;
  reason?: string | null;
  risk_of_resuming?: string | null;
  stays_queued: boolean;
  step?: string | null;
  steps: Array<StepView>;
  stored_request?: StoredRequestView | null;
};

type QuarantineView = {
  backup_at: string;
  ended_at?: string | null;
  ended_by?: string | null;
  ended_for?: Array<EndedScopeView>;
  held_money_keys?: HeldKeysView | null;
  known_until?: string | null;
  operations?: Array<OutlookView>;
  reason?: string | null;
  since: string;
};

type QueueSummary = {
  complete: boolean;
  oldest_since?: string | null;
  records: number;
};

type ReconcilerView = {
  answer?: Record<string, string>;
  found_at?: string | null;
  last_at?: string | null;
  lookups: number;
  may_be_pending: boolean;
  next_at?: string | null;
  result?: string | null;
  status?: number | null;
};

type RecordIdentity = {
  credential?: string | null;
  key: string;
  log_id: string;
  operation?: string | null;
  record: string;
  sub_account?: Array<string>;
  tenant: string;
};

type RecordPage = {
  has_all_keys?: boolean;
  next?: string | null;
  records: Array<AdminRecord>;
};

type RecordView = {
  attempts?: number;
  blocked_step?: string | null;
  fence?: number;
  first_granted_at?: string;
  generation?: number;
  granted_at?: string;
  journal?: string | null;
  keeps_journal?: boolean;
  resumable?: boolean;
} & {
  lease_expires_in_ms?: number;
  lease_until?: string;
} & {
  by_operator?: boolean;
  completed_at?: string;
  expires_in_s?: number | null;
  final_error?: boolean;
  retain_until?: string | null;
  revisions?: Array<RevisionView>;
} & {
  free_at?: string | null;
  history: Array<Decision>;
  indeterminate_since?: string | null;
  state: string;
};

type RefusalTerms = {
  code: string;
  status: number;
};

type ReplayTerms = {
  expires: string;
  headers: Array<string>;
  marker: string;
  max_snapshot_bytes: number;
  mode: string;
  store: Record<string, unknown>;
  store_by_body?: Record<string, unknown>;
  store_unverified?: Record<string, unknown>;
};

type Replication = {
  nodes: Array<NodeReplicas>;
  not_ready?: string | null;
};

type ReportingProcess = {
  last_report_at: string;
  name: string;
  reporting: boolean;
  version?: string | null;
};

type ResourceView = {
  limit?: number | null;
  process: string;
  recent_refusals: number;
  resource: string;
  routes: Array<HolderView>;
  tenants: Array<HolderView>;
  used?: number | null;
};

type ResponseView = {
  body_base64?: string | null;
  body_bytes?: number | null;
  body_digest?: string | null;
  body_omitted?: boolean;
  headers: Array<[string, string]>;
  json?: unknown;
  status: number;
};

type RetentionTerms = number | string;

type RevisionView = {
  at: string;
  response: ResponseView;
  revision: number;
};

type RoundTripView = {
  from: string;
  round_trip_ms?: number | null;
  to: string;
};

type RouteFinding = {
  code: string;
  cost: string;
  manual: string;
  meaning: string;
  remedy: string;
  seen: string;
};

type RouteView = {
  executions: number;
  findings: Array<RouteFinding>;
  keyed: number;
  last_seen_at?: string | null;
  money: boolean;
  name?: string | null;
  needs_attention: boolean;
  omitted_headers: Array<string>;
  predicted_refusals?: Record<string, number>;
  predicted_replays?: number;
  refusals: Record<string, number>;
  replays: number;
  requests: number;
  route: string;
  shadow: boolean;
  stored_errors: Record<string, number>;
  usual_status?: number | null;
};

type ScopeTerms = {
  fields: Array<string>;
  isolate: string;
  mismatch?: RefusalTerms | null;
  per: string;
};

type ShardSetView = {
  expires_at_ms?: number | null;
  home?: string | null;
  name: string;
  permanent_records: number;
  prefer?: string | null;
  recommended_shards?: number | null;
  records?: number | null;
  shards: Array<number>;
  state: string;
  survive: string;
};

type ShardView = {
  applied_index?: number;
  last_index?: number;
  purged_index?: number;
  term?: number;
} & {
  id: number;
  leader?: number | null;
  leader_reason?: string | null;
  moving_to?: Array<number> | null;
  region?: string | null;
  replicas: Array<number>;
};

type SlowDiskView = {
  node: number;
  sync_ms: number;
};

type Stats = {
  auth_endpoint: Record<string, number>;
  indeterminate: QueueSummary;
  interval_ms: number;
  nodes: Record<string, NodeStats>;
  now: string;
  operations: Record<string, OperationStats>;
  operations_complete: boolean;
  processes: Array<ReportingProcess>;
  samples: Array<TrafficSample>;
  upstreams: Array<UpstreamStats>;
};

type StepDecisionView = StepFinding & {
  at: string;
  by: string;
  provider_key?: string | null;
  status: string;
};

type StepFinding = {
  result_json?: string | null;
  start: string;
  step: string;
  verdict: string;
};

type StepGroup = {
  blocked: number;
  errors: Array<string>;
  operation: string;
  partly_done: number;
  paused: number;
  requests: number;
  since?: string | null;
  step: string;
};

type StepGroups = {
  actors?: Record<string, number>;
  causes?: Array<CauseGroup>;
  groups: Array<StepGroup>;
  partial: boolean;
};

type StepView = {
  error?: string | null;
  kind?: string | null;
  message?: string | null;
  name: string;
  provider_key?: string | null;
  result?: string | null;
  start?: string | null;
  state: string;
};

type StoppedPaymentsView = {
  last_failure_at: string;
  operation: string;
  reasons: Array<string>;
  route: string;
  since: string;
};

type StorageView = {
  keys?: number | null;
  nodes: Array<NodeStorageView>;
  recent_refusals: number;
  state: string;
  tenants: Array<TenantStorageView>;
};

type StoredRequestView = {
  advice?: string | null;
  needs_force: boolean;
  obstacle?: string | null;
  resends_until: string;
  scheduled: boolean;
};

type TenantStorageView = {
  bytes: number;
  default_quota: boolean;
  keys: number;
  quota_bytes?: number | null;
  quota_keys?: number | null;
  quota_usage: number;
  state: string;
  tenant: string;
};

type TrafficSample = {
  at: string;
  claim_p50_ms?: number | null;
  claim_p99_ms?: number | null;
  errors: Record<string, number>;
  executed: number;
  indeterminate: number;
  indeterminate_complete: boolean;
  passed: number;
  replayed: number;
};

type TroubledLinkView = {
  nodes: Array<number>;
  round_trip_ms?: number | null;
  state: string;
};

type UnknownTerms = RefusalTerms & {
  on_unknown: string;
  resume_for_ms?: number | null;
};

type UnverifiedCopyView = {
  address: string;
  witness: number;
};

type UpstreamStats = {
  healthy: number;
  replica: string;
  service: string;
  unhealthy: number;
  untried: number;
};
