{{- define "bruit.labels" -}}
app.kubernetes.io/name: bruit
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The pods behind the Services. Sidecars are not among them. */}}
{{- define "bruit.selector" -}}
{{ include "bruit.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* A node's container. Takes the chart's context as `root`, `settings` of the mode, a `user` and a `preStop` command. */}}
{{- define "bruit.container" -}}
{{- $values := .root.Values -}}
{{- $settings := dict "cluster-secret-file" "/secret/secret" "log-format" "json" "gossip-address" "$(POD_IP):4160" -}}
{{- $_ := set $settings "join" (printf "%s-mesh" .root.Release.Name) -}}
{{- $_ := set $settings "topology-zone" "$(POD_ZONE)" -}}
{{- range $given := list .settings $values.settings }}
{{- range $name, $value := $given }}{{ $_ := set $settings (replace "_" "-" $name) $value }}{{ end }}
{{- end -}}
name: bruit
image: "{{ $values.image.repository }}:{{ $values.image.tag | default .root.Chart.AppVersion }}"
args:
  {{- range $name, $given := $settings }}
  {{- range kindIs "slice" $given | ternary $given (list $given) }}
  - {{ printf "--%s=%s" $name (kindIs "string" . | ternary . (toJson .)) | quote }}
  {{- end }}
  {{- end }}
env:
  - name: POD_IP
    valueFrom: {fieldRef: {fieldPath: status.podIP}}
  - name: POD_ZONE
    valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
  {{- range $values.extraEnv }}
  - {{ toJson . }}
  {{- end }}
ports:
  - {name: bruit-tcp, containerPort: 4150}
  - {name: bruit-http, containerPort: 4151}
  - {name: bruit-gossip, containerPort: 4160, protocol: UDP}
  - {name: bruit-quic, containerPort: 4161, protocol: UDP}
startupProbe:
  httpGet: {path: /health/startup, port: 4151}
  periodSeconds: 1
  failureThreshold: 600
readinessProbe:
  httpGet: {path: /health/ready, port: 4151}
  periodSeconds: 2
  timeoutSeconds: 2
livenessProbe:
  httpGet: {path: /health/live, port: 4151}
  timeoutSeconds: 5
  failureThreshold: 6
{{- with .preStop }}
lifecycle:
  preStop:
    exec: {command: {{ toJson . }}}
{{- end }}
resources: {{ toJson $values.resources }}
securityContext:
  runAsUser: {{ .user }}
  runAsGroup: {{ .user }}
  runAsNonRoot: {{ ne .user 0 }}
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}
volumeMounts:
  - {name: bruit-data, mountPath: /data}
  - {name: bruit-secret, mountPath: /secret, readOnly: true}
  {{- range $values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* What the pods of all modes share. It ends with the volumes, so that a mode can add its own. */}}
{{- define "bruit.pod" -}}
enableServiceLinks: false
terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext: {fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch}
volumes:
  - name: bruit-secret
    secret: {secretName: {{ quote .Values.secretName }}, defaultMode: 288} # 0440
  {{- range .Values.extraVolumes }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
