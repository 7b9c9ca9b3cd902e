{{- if eq .Values.mode "daemonset" }}
{{- /* The kubelet creates the host's directory for root. The node runs as root for that, without capabilities. */}}
{{- /* A host's pods are often stopped together, so the node waits for the last publishes of the others. */}}
{{- $grace := int .Values.terminationGracePeriodSeconds }}
{{- $delay := semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version | ternary (min 10 (div $grace 4)) 0 }}
{{- /* The host may go with its disk, so the node gets the rest to pass on its last copies. Its last steps take up to 10 s. */}}
{{- $settings := dict }}
{{- if not (include "bruit.isSetElsewhere" (dict "root" . "name" "stop-timeout")) }}
{{- $_ := set $settings "stop-timeout" (printf "%ds" (max 1 (sub $grace (add $delay 10)))) }}
{{- end }}
{{- $node := dict "root" . "user" 0 "settings" $settings }}
{{- /* Clients have no other node to go to, so one that refuses publishes stays in the Service, for its consumers. */}}
{{- $container := include "bruit.container" $node | fromYaml }}
{{- $_ := set $container.readinessProbe.httpGet "path" "/health/startup" }}
{{- if $delay }}{{ $_ := set $container "lifecycle" (dict "preStop" (dict "sleep" (dict "seconds" $delay))) }}{{ end }}
{{- /* Without it, Cluster Autoscaler removes an empty host and gives the node no signal. */}}
{{- $annotations := dict "cluster-autoscaler.kubernetes.io/enable-ds-eviction" "true" }}
{{- range $name, $value := .Values.podAnnotations }}{{ $_ := set $annotations $name (toString $value) }}{{ end }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "bruit.labels" . | nindent 4 }}
spec:
  # Time for a restarted node to catch up on copies before the next one stops.
  minReadySeconds: 10
  updateStrategy:
    rollingUpdate: {maxUnavailable: {{ .Values.maxUnavailable | default 1 | toJson }}}
  selector:
    matchLabels: {{- include "bruit.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "bruit.selector" . | nindent 8 }}
      annotations: {{ toJson $annotations }}
    spec:
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- if (.Values.serviceAccounts).enabled }}
      serviceAccountName: {{ .Release.Name }}
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      containers:
        - {{ toYaml $container | indent 10 | trim }}
      {{- include "bruit.pod" . | nindent 6 }}
        - name: bruit-data
          hostPath: {path: {{ quote .Values.hostPath }}, type: DirectoryOrCreate}
{{- if (.Values.serviceAccounts).enabled }}
---
# The nodes' account is an administrator of the mesh, so it cannot be the namespace's default one.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "bruit.labels" . | nindent 4 }}
{{- end }}
{{- end }}
