# Three nodes with TLS and encryption at rest, in front of a sample API. Run ./setup.sh first.
name: oncegate

x-container: &container
  image: ${ONCEGATE_IMAGE:-oncegate:0.14.0}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped

x-environment: &environment
  UPSTREAM: ${UPSTREAM:-http://api:9999}
  # setup.sh sets this for a new cluster. Clusters from before that setting have 16.
  SHARDS: ${SHARDS:-16}
  ONCEGATE_HOLD_FEATURE_VERSION: ${HOLD_FEATURE_VERSION:-}
  # A restore downloads its backup here, because /tmp is read-only.
  TMPDIR: /var/lib/oncegate

x-node: &node
  <<: *container
  group_add: ["${SECRETS_GID:-0}"]
  configs:
    - { source: process, target: /etc/oncegate/oncegate.toml }
  # Must exceed gateway.finish_within + 9 s.
  stop_grace_period: 75s
  ulimits:
    nofile: ${OPEN_FILES:-65536}
  healthcheck:
    test: [CMD, curl, -fsS, --cacert, /run/secrets/ca.pem, "https://localhost:7201/readyz/traffic"]
    interval: 5s
    timeout: 3s
    start_period: 1m

services:
  node1:
    <<: *node
    environment: { <<: *environment, NODE_ID: "1" }
    ports: ["127.0.0.1:8081:8080", "127.0.0.1:7201:7201"]
    secrets: [cluster.secret, encryption.key, policy.toml, ca.pem, node1.pem, node1.key]
    volumes: ["node1:/var/lib/oncegate"]
  node2:
    <<: *node
    environment: { <<: *environment, NODE_ID: "2" }
    ports: ["127.0.0.1:8082:8080", "127.0.0.1:7202:7201"]
    secrets: [cluster.secret, encryption.key, policy.toml, ca.pem, node2.pem, node2.key]
    volumes: ["node2:/var/lib/oncegate"]
  node3:
    <<: *node
    environment: { <<: *environment, NODE_ID: "3" }
    ports: ["127.0.0.1:8083:8080", "127.0.0.1:7203:7201"]
    secrets: [cluster.secret, encryption.key, policy.toml, ca.pem, node3.pem, node3.key]
    volumes: ["node3:/var/lib/oncegate"]
  api:
    <<: *container
    command: [bench, upstream, --listen, "0.0.0.0:9999"]
    init: true
  # Runs one command as you, in this directory: docker compose run --rm admin cluster status
  admin:
    <<: *container
    profiles: [admin]
    restart: "no"
    init: true
    user: ${ADMIN_USER:-65532}
    command: [cluster, status]
    environment:
      <<: *environment
      NODE_ID: "1"
      ONCEGATE_API: https://node1:7201
      ONCEGATE_CA_FILE: secrets/ca.pem
      ONCEGATE_TOKEN_FILE: secrets/admin.token
      TMPDIR: /mnt
    secrets: [cluster.secret, encryption.key, policy.toml, ca.pem, node1.pem, node1.key]
    volumes: [".:/mnt"]
    working_dir: /mnt

configs:
  process: { file: oncegate.toml }

secrets:
  cluster.secret: { file: secrets/cluster.secret }
  encryption.key: { file: secrets/encryption.key }
  policy.toml: { file: secrets/policy.toml }
  ca.pem: { file: secrets/ca.pem }
  node1.pem: { file: secrets/node1.pem }
  node1.key: { file: secrets/node1.key }
  node2.pem: { file: secrets/node2.pem }
  node2.key: { file: secrets/node2.key }
  node3.pem: { file: secrets/node3.pem }
  node3.key: { file: secrets/node3.key }

volumes:
  node1:
  node2:
  node3:
