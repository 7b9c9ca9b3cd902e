# The chart needs a choice of who gets in: serviceAccounts, or one of these below `settings`. See `bruit help kubernetes`.
#   auth-tokens-file, auth-http-address: your own tokens, or an authorisation server.
#   trust: the networks whose clients need no token, such as that of your pods. Behind a service mesh's proxy, only `any`.

# statefulset: a cluster of nodes, each with a volume.
# daemonset:   a node on every host, for the pods of that host.
# sidecar:     the cluster, and your application with a sidecar in each of its pods. See `bruit help sidecars`.
# app:         only your application with its sidecar, for a mesh that is installed already.
mode: statefulset

# For app: the release of that mesh, and its namespace if that is another one.
mesh:
  release: bruit
  namespace: ""

image:
  repository: bruit
  # By default, the chart's version.
  tag: ""
imagePullSecrets: []

# The Secret whose key `secret` is the output of `bruit key generate`.
secretName: bruit

# Settings by the names of their flags, such as `max-msg-size: 4MiB`. See `bruit help settings`.
settings: {}
# For certificates and tokens. With tokens that are not those of serviceAccounts, the hook needs an admin's token in BRUIT_TOKEN.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
# More flags for `bruit pre-stop`, such as --tls-cert-file and --tls-key-file where nodes ask clients for a certificate.
preStopArgs: []
# For the pods of all modes. `bruit help kubernetes` has those for Istio and Linkerd.
podAnnotations: {}

# For all three Services.
service:
  annotations: {}
  # false declares port 4151 as TCP, which Istio needs for mTLS. true leaves it HTTP, for a proxy's rules on paths.
  # Unset, it is TCP with serviceAccounts.enabled, or if this release has a `bruit sidecar` without app.tls.
  inspectHttp: null

# Nodes demand a token of every client, and take those of Kubernetes' service accounts. See `bruit help kubernetes`.
serviceAccounts:
  enabled: false
  # The `issuer` of `kubectl get --raw /.well-known/openid-configuration`, or a list of issuers.
  issuer: ""
  # Where nodes get its keys: `cluster` for the API server, `issuer` for OIDC discovery, or a file or URL.
  keys: cluster
  # The mode app needs the same as the mesh.
  audience: bruit
  # How long a pod's token lasts, also in the mode app. Messaging outlasts the API server by a fifth of that, at least.
  tokenSeconds: 3600
  # Each namespace may publish to, consume and manage the topics NAMESPACE.* and NAMESPACE_*.
  namespacePrefixes: true
  # More entries for the file of tokens, each with a `subject` or a `sha256`.
  tokens: []

# The request suits a light load. Under a heavy one, request 512Mi. A node fits its buffers to a memory limit: see `bruit help memory`.
resources:
  requests: {cpu: 100m, memory: 128Mi}
nodeSelector: {}
tolerations: []
# For the nodes' pods. With system-node-critical, a kubelet's graceful shutdown stops them after ordinary pods.
priorityClassName: ""
# How long a node that goes for good may take to hand over its messages, and one that restarts may wait until that is safe.
terminationGracePeriodSeconds: 300

# For statefulset and sidecar.
replicas: 3
storage:
  size: 10Gi
  className: ""

# For daemonset.
hostPath: /var/lib/bruit
# How many pods may be unavailable in a rollout. Those of offline hosts count, so add their number.
maxUnavailable: 1

# For sidecar and app: the Deployment of your application, which finds its node at 127.0.0.1:4150.
app:
  # Leave it unset if an autoscaler or `kubectl scale` decides. Kubernetes then begins with one pod.
  replicas: null
  # A Secret whose key `token` is the application's token. Without it, the sidecar uses the pod's service account
  # in the mode app or with serviceAccounts.enabled. Otherwise it is a member of the mesh, and no `bruit sidecar`.
  tokenSecretName: ""
  # `bruit sidecar` needs this to be written: true for TLS, or false to send its token in clear text, as under Istio.
  tls: null
  # The authority is in the key `ca.crt` of this ConfigMap, or else of that Secret.
  caConfigMapName: ""
  # For `bruit sidecar`: more flags.
  sidecarArgs: []
  # For `bruit sidecar`: variables, as in a container's `env`, such as BRUIT_PROXY from a Secret.
  sidecarEnv: []
  # For `bruit sidecar`: store publishes in the pod, and forward them. See `bruit help buffering`.
  buffer:
    enabled: false
    size: 1GiB
    # By default an emptyDir, which goes with the pod. One pod can use `persistentVolumeClaim: {claimName: NAME}`.
    volume: {}
  # Requests and responses take up to 192Mi while the application or the mesh is slow.
  sidecarResources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 512Mi}
  # Where it serves metrics, with monitoring.prometheus. Name Prometheus' network in sidecarArgs, with --trust=NETWORK.
  sidecarMetricsPort: 4153
  podLabels: {}
  podSpec: {}
  # Channels that each sidecar posts to its application, such as `orders/billing: {url: "http://127.0.0.1:8080/orders"}`.
  # An entry can declare the channel's policies too, such as `max-attempts: 3`. See `bruit help push`.
  push: {}
  # For URLs with a password: a Secret whose key `push` has more entries, written as in --push, with commas between them.
  pushSecretName: ""
  # Whether the policies in `push` apply. They always do in the mode app, and with serviceAccounts.enabled.
  declarePolicies: false

monitoring:
  # A PodMonitor and a PrometheusRule, for the Prometheus Operator.
  prometheus: false
  labels: {}
  # Fields of the PodMonitor's endpoint, such as `authorization`, or `port: bruit-https` with `scheme` and `tlsConfig`.
  # If Prometheus sends a token, as with serviceAccounts, `scheme` has to be written: https, or http for clear text.
  endpoint: {}
  # The same for `bruit sidecar`.
  sidecarEndpoint: {}
  # One of Prometheus' scrapeClasses, such as one with Istio's certificates.
  scrapeClass: ""
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard: false
