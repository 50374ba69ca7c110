# Three replicas and two broker nodes on one machine. `docs/operations/compose.md` says how to start them.
name: revoq

x-program: &program
  image: ${REVOQ_IMAGE:-revoq:0.8.0}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # `on-failure` would leave it down when the machine has restarted.
  restart: unless-stopped
  # A broker node may need this long to send its clients away.
  stop_grace_period: 95s

x-replica: &replica
  <<: *program
  command: [revoq-control]
  # Whether this replica answers.
  healthcheck: {test: [CMD, revoqctl, cluster, status], interval: 10s, start_period: 60s}

x-archive-access: &archive-access
  REVOQ_CONTROL_SECRET: ${REVOQ_REPLICA_SECRET:?docs/operations/compose.md says how to make it}
  # See docs/operations/rotation.md.
  REVOQ_CONTROL_PREVIOUS_SECRET: ${REVOQ_PREVIOUS_REPLICA_SECRET:-}
  REVOQ_CONTROL_RESTORE_SECRET: ${REVOQ_RESTORE_SECRET:-}
  # The names differ, because the operator's own AWS_ variables would override those in `.env`.
  AWS_ACCESS_KEY_ID: ${REVOQ_S3_ACCESS_KEY_ID:-}
  AWS_SECRET_ACCESS_KEY: ${REVOQ_S3_SECRET_ACCESS_KEY:-}
  AWS_REGION: ${REVOQ_S3_REGION:-}
  AWS_ENDPOINT_URL: ${REVOQ_S3_ENDPOINT_URL:-}
  AWS_ALLOW_HTTP: ${REVOQ_S3_ALLOW_HTTP:-false}
  SSL_CERT_DIR: /etc/ssl/certs:/etc/archive-ca

x-archive-volumes:
  - &archive ${REVOQ_ARCHIVE_DIRECTORY:-empty}:/archive
  - &archive-ca ${REVOQ_S3_CA_DIRECTORY:-empty}:/etc/archive-ca:ro

x-replica-settings: &replica-settings
  <<: *archive-access
  REVOQ_CONTROL_DATA: /var/lib/revoq
  REVOQ_CONTROL_LISTEN: 0.0.0.0:9440
  REVOQ_CONTROL_HTTP_LISTEN: 0.0.0.0:9441
  REVOQ_CONTROL_REPLICAS: control-1=control-1:9440,control-2=control-2:9440,control-3=control-3:9440
  REVOQ_CONTROL_BROKER_SECRET: ${REVOQ_BROKER_SECRET:?docs/operations/compose.md says how to make it}
  REVOQ_CONTROL_PREVIOUS_BROKER_SECRET: ${REVOQ_PREVIOUS_BROKER_SECRET:-}
  REVOQ_CONTROL_ARCHIVE: ${REVOQ_ARCHIVE:-}
  # Without a value, each is set only if `.env` or the shell has it.
  REVOQ_CONTROL_RESTORE:
  REVOQ_CONTROL_DRILL:
  REVOQ_CONTROL_DROP_LATER_DENIALS:
  # For revoqctl, with the rights of the replica.
  REVOQ_CONTEXT: /var/lib/revoq

x-broker: &broker
  <<: *program
  command: [revoq-broker]
  # So broker nodes stop first, and can still tell the replicas that all their sessions are closed.
  depends_on: [control-1, control-2, control-3]
  environment:
    REVOQ_BROKER_CONTROL_PLANE: control-1:9440,control-2:9440,control-3:9440
    REVOQ_BROKER_JOIN_SECRET: ${REVOQ_BROKER_SECRET}
    REVOQ_BROKER_TLS_NAMES: ${REVOQ_TLS_NAMES:-localhost}
    REVOQ_BROKER_TLS_LISTEN: 0.0.0.0:8883
    REVOQ_BROKER_HTTP_LISTEN: 0.0.0.0:7480
    REVOQ_BROKER_LIMITS_BY_MEMORY: "true"
    # After a crash, the next process proves there that its predecessor has exited. A tmpfs would not survive the restart.
    REVOQ_BROKER_RUNTIME_DIRECTORY: /var/lib/revoq

services:
  control-1:
    <<: *replica
    environment: {<<: *replica-settings, REVOQ_CONTROL_NAME: control-1}
    volumes: ["control-1:/var/lib/revoq", *archive, *archive-ca]
  control-2:
    <<: *replica
    environment: {<<: *replica-settings, REVOQ_CONTROL_NAME: control-2}
    volumes: ["control-2:/var/lib/revoq", *archive, *archive-ca]
  control-3:
    <<: *replica
    environment: {<<: *replica-settings, REVOQ_CONTROL_NAME: control-3}
    volumes: ["control-3:/var/lib/revoq", *archive, *archive-ca]

  broker-1:
    <<: *broker
    hostname: broker-1
    volumes: ["broker-1:/var/lib/revoq"]
    ports: ["${REVOQ_ADDRESS:-127.0.0.1}:8883:8883"]
  broker-2:
    <<: *broker
    hostname: broker-2
    volumes: ["broker-2:/var/lib/revoq"]
    ports: ["${REVOQ_ADDRESS:-127.0.0.1}:8884:8883"]

  # With `docker compose run --rm verify`.
  verify:
    <<: *program
    profiles: [verify]
    restart: "no"
    command: [revoq-control, --verify-archive, "${REVOQ_ARCHIVE:-}"]
    environment: {<<: *archive-access, TMPDIR: /var/lib/revoq}
    volumes: [/var/lib/revoq, "${REVOQ_ARCHIVE_DIRECTORY:-empty}:/archive:ro", *archive-ca]

  # With `--profile monitoring`.
  prometheus:
    profiles: [monitoring]
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus.yaml:/etc/prometheus/prometheus.yml:ro
      - ../observability/alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - prometheus:/prometheus
  grafana:
    profiles: [monitoring]
    image: grafana/grafana:12.3.1
    restart: unless-stopped
    ports: ["127.0.0.1:3000:3000"]
    # Whoever reaches the port may look, and nobody may log in.
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_AUTH_BASIC_ENABLED: "false"
    volumes:
      - ./grafana-datasource.yaml:/etc/grafana/provisioning/datasources/revoq.yaml:ro
      - ./grafana-dashboards.yaml:/etc/grafana/provisioning/dashboards/revoq.yaml:ro
      - ../observability/dashboards:/etc/revoq/dashboards:ro

volumes:
  control-1:
  control-2:
  control-3:
  broker-1:
  broker-2:
  prometheus:
  # Replaces the directories that `.env` does not name. It belongs to root, so the replicas cannot write to it.
  empty:
