image:
  # Build deploy/Containerfile and push it to your registry.
  repository: oncegate
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The shard count of a new cluster: by default one per initial member, but 16 with `helm template`.
# Change it later with `oncegate cluster reshard`, not here.
shards: null
# One entry per initial member (one, three or five), by pod ordinal. Fixed after the first start.
regions: [a, b, c]
# Empty, or the zone of each initial member within its region.
zones: []

clusterDomain: cluster.local
# Whether pods and Services also use IPv6. By default a new release does, and an upgrade changes
# nothing. `helm template` cannot tell them apart, and uses only IPv4.
ipv6: null

# Kernel settings of the pods, as strings by name. See "Host settings" in docs/guides/regions.md.
sysctls: {}

# Leaves out the pods' user, group and fsGroup 65532, for a platform that assigns them, as OpenShift does.
platformAssignsUser: false

# --set-file policy=policy.toml. An upgrade applies it. Empty leaves it to `oncegate policy apply`.
policy: ""

# An existing Secret, and the keys in it.
secret:
  name: oncegate
  clusterSecret: cluster.secret
  # Set during a rotation.
  previousClusterSecret: ""
  # Empty disables encryption at rest. A new cluster with backup.url then refuses to start.
  encryptionKey: encryption.key

tls:
  # An existing Secret with tls.crt, tls.key and ca.crt. Empty disables TLS for clients, and leaves
  # the authentication of peers to the cluster secret.
  secretName: oncegate-tls
  # Set while adding certificates to a running cluster.
  allowPlaintextPeers: false
  api: true
  gateway: true

nodes:
  # An upgrade admits new nodes, and removes surplus ones before their pods stop.
  replicas: 3
  # A node's ID is its ordinal + 1. A pod whose node was lost or removed needs a new one: {"1": 101}.
  ids: {}
  # Where added nodes are, by ordinal: {"3": { region: a, zone: a2 }}. By default they repeat
  # `regions` and `zones`.
  locations: {}
  # An upgrade can raise this if the storage class allows expansion.
  storage: 20Gi
  storageClass: ""
  # As for the gateways, if a load balancer serves the claims API.
  preStopSeconds: 5
  # Use ScheduleAnyway if machines have no zone label.
  zoneSpread: DoNotSchedule
  # Memory budgets follow `limits.memory`, and not the request.
  resources:
    requests: { cpu: "1", memory: 1Gi }
  nodeSelector: {}
  tolerations: []
  # Set this to 21 with the upgrade from 0.13.0, to keep the way back open. Safety
  # fixes wait until it is 0 again.
  holdFeatureVersion: 0
  # TOML tables appended to the process file.
  extraConfig: ""

# The continuous backup, which the nodes write.
backup:
  # An s3://, gs:// or az:// URL, or an existing directory that all nodes share. Empty disables it.
  url: ""
  # An existing Secret whose keys, such as AWS_ACCESS_KEY_ID, become environment variables.
  credentialsSecret: ""
  # For a cloud role instead. With `url`, the nodes run as the service account RELEASE-node.
  serviceAccountAnnotations: {}

gateways:
  # Use 0 if you need only the claims API.
  replicas: 2
  upstream: http://api:8080
  # Sets answers_from. Use "proxy" if a sidecar, mesh or load balancer is between the gateways and
  # your API. Empty means "application", or the value in extraConfig.
  answersFrom: ""
  finishWithinSeconds: 60
  # How long a stopping pod keeps serving. It must exceed the time that your load balancer needs to
  # stop sending to the pod, and it extends the grace period.
  preStopSeconds: 5
  serviceType: ClusterIP
  zoneSpread: ScheduleAnyway
  # Memory budgets follow `limits.memory`, and not the request.
  resources:
    requests: { cpu: 500m, memory: 512Mi }
  nodeSelector: {}
  tolerations: []
  # TOML appended to the process file, which ends with the [gateway] table.
  extraConfig: ""

# Attaches the gateways to a Gateway API Gateway.
httpRoute:
  # For example [{ name: public, namespace: ingress }]. Empty creates no HTTPRoute.
  parentRefs: []
  hostnames: []
  # An existing ConfigMap with the ca.crt that verifies the gateways. Required with tls.gateway.
  caConfigMap: ""
  # Must exceed answer_within and your longest stream. 0s leaves timeouts to oncegate.
  timeout: 0s
  # Resends keyed requests under these prefixes, all of whose routes oncegate must protect.
  # Needs the experimental Gateway API CRDs.
  retry:
    pathPrefixes: []
    attempts: 2

# These need the Prometheus Operator.
monitoring:
  serviceMonitor: false
  # The rules cover every cluster that a Prometheus scrapes, so enable them in only one release.
  rules: false
  # The address of your copy of the runbook, to which each alert links.
  runbookUrl: ""
  # The labels by which your Prometheus selects both.
  labels: {}

# The Jobs that run around each change. They use the gateways' resources, selector and tolerations.
hooks:
  # For example, to exclude a sidecar that would keep the Job from finishing.
  podAnnotations: {}

# These apply to nodes, gateways and hooks.
podAnnotations: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
