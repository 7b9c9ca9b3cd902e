{{- if and .Values.monitoring.prometheus (ne .Values.mode "app") }}
{{- $endpoint := dict "port" "bruit-http" }}
{{- if include "bruit.makesScrapeToken" . }}
{{- $_ := set $endpoint "authorization" (dict "credentials" (dict "name" (printf "%s-prometheus-token" .Release.Name) "key" "token")) }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "bruit.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- with .Values.monitoring.scrapeClass }}
  scrapeClass: {{ quote . }}
  {{- end }}
  # Without member sidecars, which serve only their own pod.
  selector:
    matchLabels: {{- include "bruit.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - {{ mergeOverwrite $endpoint (.Values.monitoring.endpoint | default dict) | toJson }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "bruit.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- .Files.Get "monitoring/alerts.yaml" | nindent 2 }}
{{- end }}
{{- if and .Values.monitoring.prometheus (include "bruit.hasTokenSidecar" .) }}
---
# A job of its own, or a sidecar that is up would hide that all nodes are down.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}-sidecars
  labels: {{- include "bruit.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- with .Values.monitoring.scrapeClass }}
  scrapeClass: {{ quote . }}
  {{- end }}
  selector:
    matchLabels: {{- include "bruit.labels" . | nindent 6 }}
      app.kubernetes.io/component: app
  podMetricsEndpoints:
    - {{ mergeOverwrite (dict "port" "bruit-metrics") (.Values.monitoring.sidecarEndpoint | default dict) | toJson }}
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
