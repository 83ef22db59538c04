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

interface ClusterStatus {
  node: number | null;
  nodes: ClusterNode[];
  shards: Shard[];
  feature_version: { active: number; supported: number; waiting_for: string[] };
  quarantine?: { ended_at?: string };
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

interface OperationStats {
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
  processes: { name: string; last_report_at: string; reporting: boolean }[];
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
  fence?: number;
  attempts?: number;
  first_granted_at?: string;
  granted_at?: string;
  lease_until?: string;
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
  history: { at: string; verdict: string; forced: boolean; by: string; reason: string }[];
  pending_approval?: {
    action: "release" | "forget";
    by: string;
    reason: string;
    force: boolean;
    at: string;
    expires_at: string;
  };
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
}

/** Loads a page's data and returns the function that renders it. Called on every refresh. */
type PageLoader = () => Promise<() => Child>;
