# Replaces the release's name in the names of all objects (RELEASE below) and in the label app.kubernetes.io/instance. Set it
# before the installation: another name is another cluster.
fullnameOverride: ""
# Like `fullnameOverride`, but appended to the release's name.
nameOverride: ""
# The DNS domain of Kubernetes, for the server certificate.
clusterDomain: cluster.local
# Set it to `false` with tools that only render the chart, such as Argo CD. The chart then has no Helm hooks
# and no test pod.
hooks: true

image:
  # The container image, without its tag.
  repository: revoq
  # Default: the chart's appVersion.
  tag: ""
  # Always, IfNotPresent or Never. Default: Kubernetes chooses by the tag.
  pullPolicy: ""
  # Names of Secrets.
  pullSecrets: []

# Your own Secret with the keys `replicas` and `brokers`, two different values of at least 32 random characters. Without it,
# the chart generates one, which survives upgrades and `helm uninstall`. Required with `hooks=false`.
existingSecret: ""

# The control plane.
control:
  # 1, 3 or 5.
  replicas: 3
  # `false` has the same effect on the Jobs as `hooks=false`.
  resize: true
  # How long a terminating replica keeps serving while the others would have no quorum; 0 disables it. At most 600 before
  # Kubernetes 1.25.
  quorumWaitSeconds: 86400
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
  # The headless Service RELEASE-control, through which nodes find the replicas.
  service:
    annotations: {}
    # As `broker.service.spec`.
    spec: {}
  # The Service RELEASE-admin, for `revoqctl` and other gRPC clients. It is created if it has a type, such as LoadBalancer.
  adminService:
    # The Service's type.
    type: ""
    annotations: {}
    # As `broker.service.spec`. With `networkPolicy.adminFrom`, externalTrafficPolicy defaults to Local.
    spec: {}
    # Default: a random port.
    nodePort: 0
  # The Service RELEASE-revocation, which serves CRLs and OCSP on port 80. It is created if it has a type.
  revocationService:
    # The Service's type.
    type: ""
    annotations: {}
    # As `broker.service.spec`. With `networkPolicy.revocationFrom`, externalTrafficPolicy defaults to Local.
    spec: {}
    # Default: a random port.
    nodePort: 0
  # The web console and the REST API.
  web:
    # A Secret of type kubernetes.io/tls with the server certificate. Enables the Service RELEASE-web on port 443.
    tlsSecret: ""
    # The console's host names, such as revoq.example.com:443.
    hosts: []
    service:
      # Default: ClusterIP.
      type: ""
      annotations: {}
      # As `broker.service.spec`.
      spec: {}
      # Default: a random port.
      nodePort: 0
  # A replica fits its caches and buffers to the memory limit.
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {memory: 1Gi}
  # Configuration keys of revoq-control, such as `timings.drain: 1s`. They take precedence over the chart's own.
  settings: {}
  # Variables of the container, such as [{name: X, valueFrom: {secretKeyRef: {name: x, key: x}}}]. They take precedence
  # over `settings`.
  extraEnv: []
  # Sources of variables, such as [{secretRef: {name: x}}].
  extraEnvFrom: []
  # Volumes of the pod.
  extraVolumes: []
  # Mounts of the container, outside /etc/revoq.
  extraVolumeMounts: []
  podAnnotations: {}
  podLabels: {}
  # Fields of the pod spec, such as nodeSelector, tolerations and securityContext. Each replaces the chart's field of the
  # same name, except that `containers` and `volumes` are appended, and `affinity` and `dnsConfig` are merged.
  podSpec: {}

# The broker nodes, to which clients connect.
broker:
  # The number of broker nodes.
  replicas: 2
  # If greater than `replicas`, an autoscaler keeps the number of nodes between the two, so that they use `cpuTarget`
  # percent of their CPU request.
  replicasMax: 0
  # With the autoscaler, a tool that only renders the chart sets the number of nodes to `replicas` each time. This leaves the
  # number out. See docs/operations/kubernetes.md#argo-cd-flux-and-kubectl-apply first.
  omitReplicas: false
  # The autoscaler's target, in percent of the CPU request.
  cpuTarget: 70
  # The autoscaler's target for the average number of connected sessions per node; 0 disables it. Requires the pod metric
  # revoq_broker_sessions, for example from the Prometheus adapter.
  sessionsTarget: 0
  # A terminating node disconnects its clients evenly over this time. A rollout takes 10 s more than this for each node.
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
    # Fixed node ports, by protocol or by the name of a listener, such as {tls: 30883}.
    nodePorts: {}
  # The Service RELEASE-broker-quic, for a QUIC port with the same number as a TCP port. Helm 3 and `kubectl apply` cannot add
  # such a port to a Service. It inherits from `broker.service`.
  quicService:
    # `false` keeps both ports in one Service, with one address. Later changes to them need server-side apply, as in Helm 4.
    enabled: true
    annotations: {}
    # As `broker.service.spec`.
    spec: {}
  # A second Service, for a load balancer that uses the PROXY protocol. It is created if it has a port: tls, tcp, wss or
  # ws. Allow only the load balancer to connect to it.
  proxyService:
    type: LoadBalancer
    annotations: {}
    # As `broker.service.spec`.
    spec: {}
    # The Service's port for each protocol.
    ports: {}
    # As `broker.service.nodePorts`.
    nodePorts: {}
  # More `[[listener]]` tables by name, such as {kaa: {kind: tls, listen: "0.0.0.0:8884", login: required}}. Each is a port of
  # `broker.service` or, with `proxy_protocol`, of `broker.proxyService`. The key `port` gives it another number there.
  listeners: {}
  # A node fits its connection limit and buffers to the memory limit.
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {memory: 1Gi}
  # Configuration keys of revoq-broker, such as `worker_threads: 2`. They take precedence over the chart's own.
  settings: {}
  # As `control.extraEnv`.
  extraEnv: []
  # As `control.extraEnvFrom`.
  extraEnvFrom: []
  # As `control.extraVolumes`.
  extraVolumes: []
  # As `control.extraVolumeMounts`.
  extraVolumeMounts: []
  podAnnotations: {}
  podLabels: {}
  # As `control.podSpec`.
  podSpec: {}

# The cluster's configuration, which a Job applies with every installation, upgrade and rollback.
apply:
  # The text of a file for `revoqctl apply`. It is stored in a ConfigMap, so refer to secrets by variable or file.
  file: ""
  # Files in the same directory, such as certificates, by name.
  files: {}
  # Removes what the file does not list, except in a `helm rollback`.
  prune: false
  # As `control.extraEnv`.
  extraEnv: []
  # As `control.extraEnvFrom`.
  extraEnvFrom: []
  # As `control.extraVolumes`.
  extraVolumes: []
  # As `control.extraVolumeMounts`.
  extraVolumeMounts: []

# The format of the logs of replicas and broker nodes: text or json.
logFormat: text

# Vault or OpenBao, whose Transit engine holds the keys of authorities that you create with `--key`.
vault:
  # The server's URL, such as https://vault.vault.svc:8200. Default: no signer.
  address: ""
  # The role for Kubernetes authentication. Give the replicas their own `serviceAccountName` in `control.podSpec`.
  role: ""
  # The audience of the service account's token, as in the role. Default: that of the Kubernetes API.
  audience: ""
  # The path of the authentication method. Default: kubernetes.
  authMount: ""
  # Instead of `role`: a Secret with a Vault token in the key `token`.
  tokenSecret: ""
  # The path of the Transit engine. Default: transit.
  mount: ""
  # The Vault namespace.
  namespace: ""
  # A ConfigMap with the server's CA certificates in the key `ca.crt`. Default: the public CAs.
  caConfigMap: ""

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
  messages: true

# The pods of the Jobs, the CronJobs and `helm test`.
jobs:
  # A backup or verification fails after this time, so that it cannot block the later ones.
  deadlineSeconds: 3600
  # The verify job uses `control.resources` instead.
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 512Mi}
  # As `control.extraEnv`.
  extraEnv: []
  # As `control.extraEnvFrom`.
  extraEnvFrom: []
  # As `control.extraVolumes`.
  extraVolumes: []
  # As `control.extraVolumeMounts`.
  extraVolumeMounts: []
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
