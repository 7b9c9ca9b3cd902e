{{- if has .Values.mode (list "statefulset" "sidecar") }}
{{- /* Kubernetes adds 11 characters to the name, for a label of at most 63. */}}
{{- if gt (len .Release.Name) 52 }}
{{- fail "the name of the release may have at most 52 characters, or its StatefulSet gets no pods" }}
{{- end }}
{{- $hook := concat (list "bruit" "pre-stop") (.Values.preStopArgs | default list) }}
{{- if and (.Values.serviceAccounts).enabled (not (include "bruit.hookHasToken" .)) }}
{{- $hook = append $hook "--token-file=/accounts/token" }}
{{- end }}
{{- /* A pod that is started again after a scale-down is wanted back. */}}
{{- $node := dict "root" . "user" 65532 "settings" (dict "remember-drain" false) "preStop" $hook }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "bruit.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-mesh
  podManagementPolicy: Parallel
  # Time for clients to find a restarted node. The next pod's hook waits for the copies.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "bruit.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "bruit.selector" . | nindent 8 }}
      {{- include "bruit.annotations" . | nindent 6 }}
    spec:
      serviceAccountName: {{ .Release.Name }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "bruit.selector" $ | nindent 14 }}
        {{- end }}
      containers:
        - {{ include "bruit.container" $node | indent 10 | trim }}
      {{- include "bruit.pod" . | nindent 6 }}
  volumeClaimTemplates:
    - metadata: {name: bruit-data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "bruit.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "bruit.selector" . | nindent 6 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "bruit.labels" . | nindent 4 }}
---
# `bruit pre-stop` tells a scale-down from a restart by the number of replicas.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "bruit.labels" . | nindent 4 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [{{ .Release.Name }}]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "bruit.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .Release.Name }}}
subjects:
  - {kind: ServiceAccount, name: {{ .Release.Name }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
