# docs/operations/kubernetes.md in the Lockgate repository describes layouts, upgrades and scaling.

image:
  # Build deploy/Dockerfile and push it to your registry.
  repository: lockgate
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The prefix of all resource names. Default: the release name, followed by -lockgate unless it contains that.
fullnameOverride: ""
clusterDomain: cluster.local
# Listens on [::] instead of 0.0.0.0, for pods with IPv6 addresses.
ipv6: false

cluster:
  # An existing Secret with the output of `lockgate cluster secret` under the key `secret`. Default: PREFIX-cluster.
  # Another name restarts the pods; see "Rotating the cluster secret" in docs/operations/kubernetes.md.
  secretName: ""
  # How many pods create the cluster together: the first controllers or, without those, the first public brokers.
  # All other pods join. It cannot be changed while bootstrap is true.
  founders: 3
  # Set to false once the cluster runs, so that founders with empty volumes can never create a second one.
  bootstrap: true
  # Ids of nodes that `lockgate node remove` has removed. Without an entry here, an upgrade deletes at most one pod, and
  # only one that is not ready.
  removedNodes: []

metadata:
  # Where the catalog is kept: raft or postgres.
  backend: raft
  postgres:
    # An existing Secret with the database's URL under this key. Only pods with the controller role mount it.
    secretName: ""
    key: url
    # An existing Secret whose ca.crt is mounted at /etc/lockgate/postgres-ca/ca.crt, for sslrootcert in the URL.
    caSecretName: ""
    # An existing Secret whose tls.crt and tls.key are mounted in /etc/lockgate/postgres-client, for sslcert and sslkey.
    clientSecretName: ""

# The store for backups and tiered streams; see docs/operations/object-storage.md.
objectStore:
  # s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY. Setting it turns backups on.
  url: ""
  # The URL of an S3-compatible server or an emulator.
  endpoint: ""
  region: ""
  # An existing Secret with the file of `lockgate backup key` under the key `key`. Without a URL, it allows restores.
  keySecretName: ""
  # An existing Secret whose entries become environment variables, such as AWS_ACCESS_KEY_ID. For workload identity, set
  # serviceAccountName instead.
  credentialsSecretName: ""
  # Each pod's memory for reads of tiered records. Default: 256MiB.
  cacheBytes: ""

backup:
  # The time between backup points. Default: 1m.
  interval: ""
  # The time between snapshots of cache partitions above 16 MiB. Default: 15m.
  cacheInterval: ""
  # How long backup points are kept. Default: 7d.
  retention: ""

# Public brokers: the endpoints of the client Service. Node ids start at 1, or at 101 with dedicated controllers.
brokers:
  replicas: 3
  # Threads that serve partitions; request one CPU for each.
  shards: 2
  resources:
    requests: { cpu: "2", memory: 2Gi }
    limits: { memory: 2Gi }
  storage:
    size: 20Gi
    # Default: the cluster's default StorageClass.
    className: ""
  updateStrategy: RollingUpdate
  # Override the top-level settings.
  settings: {}
  nodeSelector: {}
  tolerations: []

# Brokers that clients reach only through the public ones. Node ids start at 1001.
privateBrokers:
  replicas: 0
  shards: 2
  resources:
    requests: { cpu: "2", memory: 2Gi }
    limits: { memory: 2Gi }
  storage:
    size: 20Gi
    className: ""
  # Kubernetes rolls StatefulSets concurrently. With RollingUpdate here too, a public and a private broker would restart
  # together, and partitions would lose their majority.
  updateStrategy: OnDelete
  settings: {}
  nodeSelector: {}
  tolerations: []

# Dedicated controllers, which hold no partitions. With 0, every broker has both roles. Node ids start at 1.
# A cluster cannot switch between the two layouts.
controllers:
  replicas: 0
  shards: 1
  resources:
    requests: { cpu: 250m, memory: 1Gi }
    limits: { memory: 1Gi }
  storage:
    # With the postgres backend, false replaces the claim with an emptyDir of this size.
    persistent: true
    size: 4Gi
    className: ""
  updateStrategy: RollingUpdate
  settings: {}
  nodeSelector: {}
  tolerations: []

# Server settings for every node, as in docs/reference/configuration.md.
# Example: {log.format: json, journal.max_bytes: 2GiB}
settings: {}

# The client Service.
service:
  type: ClusterIP
  port: 7400
  # The one host:port at which clients reach this Service. If empty, clients connect to the pods directly, which works
  # only inside Kubernetes.
  advertise: ""
  # With type NodePort or LoadBalancer; 0 lets Kubernetes choose.
  nodePort: 0
  annotations: {}
  loadBalancerSourceRanges: []

# A second listener and Service, PREFIX-internal:7402, whose clients connect directly to all brokers, even private ones.
internalListener:
  enabled: false
  # Whether it uses tls.client, if that is set.
  tls: true

# Names of existing Secrets with the keys tls.crt and tls.key.
tls:
  client:
    secretName: ""
    # Requires client certificates signed by the Secret's ca.crt.
    requireClientCertificate: false
  # Also needs ca.crt.
  peer:
    secretName: ""
  admin:
    secretName: ""

metrics:
  # An existing Secret whose key `token` grants access to /metrics, events and probe details.
  tokenSecretName: ""
  # Serves /metrics without a token.
  public: false
  # Needs the Prometheus Operator.
  podMonitor:
    enabled: false
    interval: 15s
    labels: {}
    # With tls.admin: the PodMonitor's tlsConfig.
    tlsConfig: {}

# required: at most one broker and one controller on a machine. preferred: for clusters with fewer machines.
antiAffinity: required
# Pods are spread over the values of this node label. If a pod has the label too, it becomes node.zone.
zoneLabel: topology.kubernetes.io/zone

# Lets evictions take one broker and one controller at a time.
podDisruptionBudget:
  enabled: true
  # Makes rolling updates obey the budgets too, through a ValidatingAdmissionPolicy. Recommended, but it needs
  # Kubernetes 1.30 and the permission to create that cluster-scoped resource.
  rollingUpdates: false

# Restricts the peer port to this release's pods, and closes the client port of private brokers and controllers.
networkPolicy:
  enabled: false
  # NetworkPolicy peers that may use each port; an empty list allows all.
  clientFrom: []
  internalFrom: []
  adminFrom: []

# How long a rollout waits after a pod is ready. A new pod has a new address, so this must exceed the time for which
# the cluster's DNS and the clients cache the old one.
minReadySeconds: 35
# How long recovery may take before the kubelet restarts a pod.
startupTimeoutSeconds: 1800
# Must exceed shutdown.pre_drain + shutdown.drain_timeout + 10 s.
terminationGracePeriodSeconds: 45

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }

podAnnotations: {}
podLabels: {}
priorityClassName: ""
# An existing ServiceAccount, such as one with a workload identity for the object store.
serviceAccountName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
