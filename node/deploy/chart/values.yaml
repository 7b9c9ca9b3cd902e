# statefulset: a cluster of nodes, each with a volume.
# daemonset:   a node on every host, for the pods of that host.
# sidecar:     the cluster, and your application with a node in each of its pods.
mode: statefulset

image:
  repository: bruit
  # By default, the chart's version.
  tag: ""
imagePullSecrets: []

# The Secret whose key `secret` is the output of `bruit key generate`.
secretName: bruit

# Settings by the names of their flags, such as `max-msg-size: 4MiB`. See `bruit help settings`.
settings: {}
# For certificates and tokens. With --http-auth, the hooks need an admin's token in BRUIT_TOKEN.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

resources:
  requests: {cpu: 100m, memory: 128Mi}
nodeSelector: {}
tolerations: []
# How long a node that goes for good may take to hand over its messages.
terminationGracePeriodSeconds: 300

# For statefulset and sidecar.
replicas: 3
storage:
  size: 10Gi
  className: ""

# For daemonset.
hostPath: /var/lib/bruit

# For sidecar: the Deployment of your application, which finds its node at 127.0.0.1:4150.
app:
  replicas: 1
  podLabels: {}
  podSpec: {}

monitoring:
  # A PodMonitor and a PrometheusRule, for the Prometheus Operator.
  prometheus: false
  labels: {}
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard: false
