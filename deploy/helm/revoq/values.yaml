image:
  # The container image, without its tag.
  repository: revoq
  # Default: the chart's appVersion.
  tag: ""
  # Names of Secrets.
  pullSecrets: []

# Your own Secret with the keys `replicas` and `brokers`, each at least 32 random characters. Without it, the chart generates
# one, which survives upgrades and `helm uninstall`. Required with tools that only render the chart, such as Argo CD.
existingSecret: ""

# The control plane.
control:
  # 1, 3 or 5.
  replicas: 3
  # When `replicas` changes, a hook updates the cluster's membership before pods are added or removed. Set it to `false`
  # with tools that cannot tell an upgrade from an installation, such as Argo CD.
  resize: true
  # Makes a pod ready without waiting for the message log. Set it only while you repair a message log that has no quorum:
  # a rollout then no longer waits for a replica to copy the messages.
  readinessIgnoresMessages: false
  # Keeps `helm rollback` to the previous release possible, until you run `revoqctl cluster finalize-upgrade` or set this to
  # `false`. The new release's features and safety fixes wait until then. It has no effect on a new cluster.
  upgradeHold: false
  storage:
    # To change it after the installation, see docs/operations/kubernetes.md#grow-the-volumes.
    size: 10Gi
    # Default: the cluster's default class.
    class: ""
  # A directory of scheduled backups on `backup.claim`, such as revoq, or one backup file in it. Replicas without data
  # bootstrap the cluster from it. See also `archive.restoreFrom`.
  restore: ""
  # Makes the restored cluster a drill, which never writes an archive or uses a bridge or webhook.
  drill: false
  # In a restore to @REVISION or @TIME, undoes the later suspensions, revocations and deletions too.
  dropLaterDenials: false
  # The Service RELEASE-admin, for `revoqctl` and other gRPC clients. It is created if it has a type, such as LoadBalancer.
  adminService:
    # The Service's type.
    type: ""
    annotations: {}
  # The Service RELEASE-revocation, which serves CRLs and OCSP on port 80. It is created if it has a type.
  revocationService:
    # The Service's type.
    type: ""
    annotations: {}
  # The web console and the REST API.
  web:
    # A Secret of type kubernetes.io/tls with the server certificate. Enables the Service RELEASE-web on port 443.
    tlsSecret: ""
    # The console's host names, such as revoq.example.com:443.
    hosts: []
  # A replica fits its caches and buffers to the memory limit.
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {memory: 1Gi}
  # Configuration keys of revoq-control, such as `timings.drain: 1s`. They take precedence over the chart's own.
  settings: {}
  podAnnotations: {}
  podLabels: {}
  # Fields of the pod spec, such as nodeSelector, tolerations and securityContext. Each replaces the chart's field of the
  # same name, except that `containers` and `volumes` are appended and `dnsConfig` is merged.
  podSpec: {}

# The broker nodes, to which clients connect.
broker:
  # The number of broker nodes.
  replicas: 2
  # If greater than `replicas`, an autoscaler keeps the number of nodes between the two, so that they use `cpuTarget`
  # percent of their CPU request.
  replicasMax: 0
  # The autoscaler's target, in percent of the CPU request.
  cpuTarget: 70
  # The autoscaler's target for the average number of connected sessions per node; 0 disables it. Requires the pod metric
  # revoq_broker_sessions, for example from the Prometheus adapter.
  sessionsTarget: 0
  # A terminating node disconnects its clients evenly over this time.
  drainSeconds: 30
  # The DNS names and IP addresses that clients outside Kubernetes connect to. The server certificate is issued for them.
  names: []
  # A Secret of type kubernetes.io/tls with your own server certificate.
  tlsSecret: ""
  # Or a cert-manager issuer, such as {kind: ClusterIssuer, name: letsencrypt}. The certificate is issued for `names` or,
  # if there are none, for the names of the Service.
  certManager: {}
  # Whether the `wss` ports request a client certificate while it is optional. Browsers need `false`.
  wssRequestCertificate: true
  # The networks of HTTP proxies, such as an ingress controller, whose headers name a WebSocket client's address.
  trustedProxies: []
  service:
    # The type of the Service for clients.
    type: ClusterIP
    annotations: {}
    # Fields of the Service's spec other than `selector` and `ports`, such as externalTrafficPolicy and loadBalancerClass.
    spec: {}
    # The Service's port for each enabled protocol: tls, tcp, wss, ws, quic, or est for certificate enrolment.
    ports:
      tls: 8883
  # A second Service, for a load balancer that uses the PROXY protocol. It is created if it has a port: tls, tcp, wss or
  # ws. Allow only the load balancer to connect to it.
  proxyService:
    type: LoadBalancer
    annotations: {}
    # As `broker.service.spec`.
    spec: {}
    # The Service's port for each protocol.
    ports: {}
  # A node fits its connection limit and buffers to the memory limit.
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {memory: 1Gi}
  # Configuration keys of revoq-broker, such as `worker_threads: 2`. They take precedence over the chart's own.
  settings: {}
  podAnnotations: {}
  podLabels: {}
  # As `control.podSpec`.
  podSpec: {}

# The continuous archive of the credential store, from which a lost cluster is restored exactly.
archive:
  # s3://BUCKET/PREFIX, or a directory on `claim`, such as revoq. Default: no archive.
  location: ""
  # Your own PersistentVolumeClaim. All replicas mount it, so several replicas need the access mode ReadWriteMany.
  claim: ""
  s3:
    # A Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    secret: ""
    # The bucket's region.
    region: ""
    # The URL of storage other than Amazon S3, such as https://s3.example.com.
    endpoint: ""
    # A ConfigMap with the PEM certificates of a private CA. The replicas trust them in addition to the public CAs.
    caConfigMap: ""
    # Other AWS_ variables, such as {AWS_VIRTUAL_HOSTED_STYLE_REQUEST: "true"}.
    env: {}
  # How often a base backup is written.
  every: 24h
  # How many base backups are kept.
  keep: 7
  # When the CronJob RELEASE-verify checks that the archive can be restored, such as "0 3 * * *". Default: only on request.
  verifySchedule: ""
  # An archive, in the format of `location`. Replicas without data restore the cluster from it.
  restoreFrom: ""

# Scheduled backups to a volume.
backup:
  # When to save the changes, such as "*/10 * * * *". If all replicas are lost, so are the changes since the last run.
  # Default: never.
  schedule: ""
  # Your own PersistentVolumeClaim.
  claim: ""
  # The directory on that volume. Choose a new one after you restore a single file.
  folder: revoq
  # How often a run also writes a full backup.
  every: 24h
  # How many full backups are kept.
  keep: 7
  # Includes persistent sessions, queued messages and retained messages in full backups.
  messages: false

# The pods of the resize hook, the CronJobs and `helm test`.
jobs:
  # The verify job uses `control.resources` instead.
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 512Mi}
  podAnnotations: {}
  podLabels: {}
  # As `control.podSpec`. The test pod runs beside the first replica, so it uses `control.podSpec` instead.
  podSpec: {}

# PodMonitors for the Prometheus Operator. They scrape the jobs revoq-control and revoq-broker, as the alerts expect.
podMonitor:
  # Creates the PodMonitors.
  enabled: false
  # The labels by which your Prometheus selects PodMonitors, such as {release: kube-prometheus-stack}.
  labels: {}
  # Default: the scrape interval of Prometheus.
  interval: ""

networkPolicy:
  # Creates NetworkPolicies for the pods.
  enabled: false
  # The NetworkPolicy peers that may read metrics.
  metricsFrom: []
  # The NetworkPolicy peers that may connect to `broker.proxyService`. Default: all.
  proxyFrom: []
  # The NetworkPolicy peers that may connect to `control.adminService`. Default: all.
  adminFrom: []
  # The NetworkPolicy peers that may connect to `control.revocationService`. Default: all.
  revocationFrom: []
