{{- if .Values.monitoring.prometheus }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "bruit.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "bruit.labels" . | nindent 6 }}
  podMetricsEndpoints:
    - {{ mergeOverwrite (dict "port" "bruit-http") (.Values.monitoring.endpoint | default dict) | toJson }}
{{- if and (eq .Values.mode "sidecar") .Values.app.tokenSecretName }}
---
# A job of its own, or a sidecar that is up would hide that all nodes are down.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}-sidecars
  labels: {{- include "bruit.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "bruit.labels" . | nindent 6 }}
      app.kubernetes.io/component: app
  podMetricsEndpoints:
    - port: bruit-metrics
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "bruit.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- .Files.Get "monitoring/alerts.yaml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-dashboard
  labels: {{- include "bruit.labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  bruit.json: {{ .Files.Get "monitoring/dashboard.json" | toJson }}
{{- end }}
