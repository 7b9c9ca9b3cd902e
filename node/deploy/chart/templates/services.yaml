{{- if not (has .Values.mode (list "statefulset" "daemonset" "sidecar" "app")) }}
{{- fail "mode must be statefulset, daemonset, sidecar or app" }}
{{- end }}
{{- if ne .Values.mode "app" }}
{{- /*
At an HTTP port, Istio routes by Host, and passes requests for a pod's address on without mTLS. At a TCP port it knows
those addresses. A pod's proxy has one protocol for a port, so all three Services have to agree.
*/}}
{{- $isOpaque := include "bruit.isHttpOpaque" . }}
{{- $annotations := dict }}
{{- range $key, $value := (.Values.service).annotations }}{{ $_ := set $annotations $key (toString $value) }}{{ end }}
# For clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "bruit.labels" . | nindent 4 }}
  {{- with $annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- if eq .Values.mode "daemonset" }}
  internalTrafficPolicy: Local
  {{- end }}
  selector: {{- include "bruit.selector" . | nindent 4 }}
  ports:
    - {name: tcp, port: 4150}
    - {name: http, port: 4151{{ if $isOpaque }}, appProtocol: tcp{{ end }}}
    - {name: https, port: 4152}
---
# For consumers, operators and sidecars. It leads to the same nodes.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-consumers
  labels: {{- include "bruit.labels" . | nindent 4 }}
  {{- with $annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- if eq .Values.mode "daemonset" }}
  internalTrafficPolicy: Local
  {{- end }}
  selector: {{- include "bruit.selector" . | nindent 4 }}
  ports:
    - {name: tcp, port: 4150}
    - {name: http, port: 4151{{ if $isOpaque }}, appProtocol: tcp{{ end }}}
    - {name: https, port: 4152}
---
# For nodes, which have to find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-mesh
  labels: {{- include "bruit.labels" . | nindent 4 }}
  {{- with include "bruit.clusterName" . }}{{ $_ := set $annotations "bruit/cluster-name" . }}{{ end }}
  {{- with $annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "bruit.selector" . | nindent 4 }}
  ports:
    - {name: gossip, port: 4160, protocol: UDP}
    # Nodes and /lookup use the addresses of pods. Istio recognises those only at TCP ports that are declared here.
    - {name: tcp, port: 4150}
    - {name: http, port: 4151{{ if $isOpaque }}, appProtocol: tcp{{ end }}}
    - {name: https, port: 4152}
{{- end }}
