// The admin API responses that the console reads, and the interface of its pages.

interface Admin {
  name: string;
  role: "viewer" | "operator";
  /** Absent if the admin may read all tenants and the cluster. */
  tenants?: string[];
  /** Absent for a viewer, and for an operator of all tenants. */
  operator_tenants?: string[];
  now: string;
}

interface Authorization {
  url: string;
  state: string;
  nonce: string;
  verifier: string;
}

interface ClusterNode {
  id: number;
  region: string;
  zone?: string;
  addr: string;
  connected: boolean;
  fit: boolean;
  standing: string;
  leads: number;
  replicas: number;
}

interface Shard {
  id: number;
  leader: number | null;
  region: string | null;
  replicas: number[];
  moving_to?: number[];
  term?: number;
  applied_index?: number;
}

interface FormerNaming {
  id: number;
  operations: string[];
  tenants: string[];
  raises_retention: boolean;
  records: number | null;
  permanent_records: number;
  expires_at_ms: number | null;
}

interface ShardSet {
  home: string | null;
  prefer: string | null;
  survive: "region" | "zone";
  state: "starting" | "active" | "draining" | "retired";
  shards: number[];
  recommended_shards?: number;
  records: number | null;
  permanent_records: number;
  expires_at_ms: number | null;
}

interface Backup {
  location: string;
  complete_until: string | null;
  lag_ms: number;
  bytes: number;
  error?: string;
}

interface EndedQuarantine {
  tenant?: string;
  operation?: string;
  ended_at: string;
  ended_by: string;
  reason: string;
}

interface ClusterStatus {
  node: number | null;
  nodes: ClusterNode[];
  shards: Shard[];
  feature_version: { active: number; supported: number; waiting_for: string[] };
  quarantine?: { ended_at?: string; ended_for?: EndedQuarantine[] };
  backup?: Backup;
  shard_sets: ShardSet[];
  healing?: { under_replicated: number[]; dead: number[]; drained: number[]; slow: number[] };
  former_namings?: { count: number; records: number; namings: FormerNaming[] };
}

interface Replication {
  not_ready: string | null;
  nodes: { id: number; fault: string | null; lag: Record<string, number | undefined> }[];
}

type Cluster = ClusterStatus & { replication: Replication };

interface Sample {
  at: string;
  executed: number;
  replayed: number;
  passed: number;
  errors: Record<string, number>;
  indeterminate: number;
  claim_p50_ms: number | null;
  claim_p99_ms: number | null;
}

interface NodeStats {
  version: string | null;
  disk_free_bytes: number | null;
  disk_reserve_bytes: number | null;
  store_bytes: number;
}

interface OperationStats {
  requests: Record<string, number>;
  errors: Record<string, number>;
  shadow: Record<string, number>;
  execution_p99_ms: number | null;
  held_p99_ms: number | null;
  lease_ms: number | null;
}

interface Stats {
  now: string;
  interval_ms: number;
  samples: Sample[];
  indeterminate: { records: number; oldest_since: string | null; complete: boolean };
  processes: { name: string; last_report_at: string; reporting: boolean; version: string | null }[];
  /** Behind a load balancer, an older release may respond without this. */
  nodes?: Record<string, NodeStats | undefined>;
  operations: Record<string, OperationStats>;
}

interface Operation {
  name: string;
  mode: "enforce" | "shadow";
  lease_ms: number;
  second_approval: boolean;
  reconciled: boolean;
  terms: {
    method?: string;
    path?: string;
    profile: string;
    header: { names: string[]; natural_key?: string[]; key_from?: string[]; required: boolean };
    scope: { per: string; isolate: string; fields: string[] };
    replay: { mode: string };
    retention_ms: number | string;
    mismatch: { status: number; code: string };
    unknown: { on_unknown: string };
    max_execution_ms: number;
  };
}

interface StoredResponse {
  status: number;
  headers: string[][];
  body_base64?: string;
}

interface KeyRecord {
  record: string;
  tenant: string;
  operation: string | null;
  key: string;
  credential?: string;
  sub_account?: string[];
  state: string;
  generation?: number;
  fence?: number;
  attempts?: number;
  first_granted_at?: string;
  granted_at?: string;
  lease_until?: string;
  completed_at?: string;
  indeterminate_since?: string;
  releasable_at: string | null;
  retain_until?: string | null;
  free_at?: string;
  method?: string;
  path?: string;
  request_id?: string;
  trace_id?: string;
  log_id?: string;
  gateway?: string;
  upstream_key?: string;
  references?: Record<string, string>;
  cause?: string;
  upstream_status?: number;
  revisions?: { revision: number; at: string; response: StoredResponse }[];
  history: {
    at: string;
    generation: number;
    verdict: string;
    forced: boolean;
    by: string;
    reason: string;
  }[];
  reconciler?: {
    lookups: number;
    next_at?: string;
    last_at?: string;
    result?: string;
    status?: number;
    may_be_pending: boolean;
  };
  pending_approval?: {
    action: "release" | "forget";
    by: string;
    reason: string;
    force: boolean;
    at: string;
    expires_at: string;
  };
}

interface AuditEntry {
  id: string;
  at: string;
  by: string;
  action: string;
  reason?: string;
  tenant?: string;
  operation?: string;
  record?: string;
  log_id?: string;
  details?: Record<string, unknown>;
  outcome: "succeeded" | "failed" | "unknown";
  error?: string;
}

interface AuditPage {
  entries: AuditEntry[];
  next: string | null;
}

/** Content of an element. Strings are always text, and empty values are skipped. */
type Child = Node | string | number | false | null | undefined | Child[];

interface PageContext {
  admin: Admin;
  /** The query in the URL's fragment. */
  params: Record<string, string>;
  /** Renders the data that is already loaded. */
  redraw(): void;
  /** Loads the data again. */
  refresh(): void;
  /** False once the user has left the page. */
  isOpen(): boolean;
}

/** Loads a page's data and returns the function that renders it. Called on every refresh. */
type PageLoader = () => Promise<() => Child>;
