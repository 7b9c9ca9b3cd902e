{{- define "bruit.labels" -}}
app.kubernetes.io/name: bruit
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The pods behind the Services. Sidecars are not among them. */}}
{{- define "bruit.selector" -}}
{{ include "bruit.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* The annotations of all pods. */}}
{{- define "bruit.annotations" -}}
{{- with .Values.podAnnotations }}
annotations:
  {{- range $name, $value := . }}
  {{ quote $name }}: {{ quote $value }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Not empty if the user may have given the setting `name` by a variable or a file, which a flag would beat. */}}
{{- define "bruit.isSetElsewhere" -}}
{{- $variables := list "BRUIT_CONFIG" (printf "BRUIT_%s" (replace "-" "_" .name | upper)) }}
{{- range .root.Values.extraEnv }}{{ if has .name $variables }}yes{{ end }}{{ end }}
{{- if hasKey (.root.Values.settings | default dict) "config" }}yes{{ end }}
{{- end }}

{{/*
A cluster name for this release alone, or nothing. Releases with one Secret and one name merge when a pod of one gets
an address that the other remembers. But nodes with different names refuse each other, so the name is chosen only at
the installation, and the headless Service keeps it. `helm template` cannot see what is installed, and so gives none.
*/}}
{{- define "bruit.clusterName" -}}
{{- $mesh := printf "%s-mesh" .Release.Name }}
{{- $settings := .Values.settings | default dict }}
{{- $isChosen := or (get $settings "cluster-name") (get $settings "cluster_name") }}
{{- $isChosen = or $isChosen (include "bruit.isSetElsewhere" (dict "root" . "name" "cluster-name")) }}
{{- $installed := lookup "v1" "Service" .Release.Namespace $mesh }}
{{- if $installed }}
  {{- dig "metadata" "annotations" "bruit/cluster-name" "" $installed }}
{{- else if or $isChosen (not .Release.IsInstall) }}
{{- else if get $settings "join" }}
  {{- /* A release that joins another one takes its name. */}}
  {{- $name := "" }}
  {{- range (lookup "v1" "Service" .Release.Namespace "").items }}
    {{- if regexMatch (printf "[\",./]%s[\",.:]" .metadata.name) (toJson $settings.join) }}
      {{- $name = dig "metadata" "annotations" "bruit/cluster-name" $name . }}
    {{- end }}
  {{- end }}
  {{- $name }}
{{- else }}
  {{- $sharesSecret := false }}
  {{- $isJoined := false }}
  {{- range $kind := list "StatefulSet" "DaemonSet" }}
    {{- range (lookup "apps/v1" $kind $.Release.Namespace "").items }}
      {{- $pod := .spec.template.spec }}
      {{- range $pod.volumes }}
        {{- if and (eq .name "bruit-secret") (eq (dig "secret" "secretName" "" .) $.Values.secretName) }}
          {{- $sharesSecret = true }}
        {{- end }}
      {{- end }}
      {{- if regexMatch (printf "--join=([^\"]*[,./])?%s[\",.:]" $mesh) (toJson $pod) }}{{ $isJoined = true }}{{ end }}
    {{- end }}
  {{- end }}
  {{- if and $sharesSecret (not $isJoined) }}{{ printf "%s.%s" .Release.Name .Release.Namespace | trunc 64 }}{{ end }}
{{- end }}
{{- end }}

{{- define "bruit.image" -}}
"{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
{{- end }}

{{/* Takes the user's id. */}}
{{- define "bruit.securityContext" -}}
securityContext:
  runAsUser: {{ . }}
  runAsGroup: {{ . }}
  runAsNonRoot: {{ ne . 0 }}
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/*
A node's container. Takes the chart's context as `root`, `settings` of the mode, a `user`, a `preStop` command and a `forgetAfter`.
`overrides` and `trust` replace what the user has set.
*/}}
{{- define "bruit.container" -}}
{{- $values := .root.Values -}}
{{- $settings := dict "cluster-secret-file" "/secret/secret" "log-format" "json" "gossip-address" "$(POD_IP):4160" -}}
{{- $_ := set $settings "join" (printf "%s-mesh" .root.Release.Name) -}}
{{- $_ := set $settings "topology-zone" "$(POD_ZONE)" -}}
{{- with include "bruit.clusterName" .root }}{{ $_ := set $settings "cluster-name" . }}{{ end -}}
{{- range $given := list (include "bruit.authSettings" .root | fromYaml) .settings $values.settings .overrides }}
{{- range $name, $value := $given }}
{{- /* `--set settings.NAME=null` removes a setting, and Helm may leave its key. */}}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $settings (replace "_" "-" $name) $value }}{{ end }}
{{- end }}
{{- end -}}
{{- /* A variable, so that a release can make its choice while its image is of 0.7.0, which would not start with the flag. */ -}}
{{- $trust := .trust | default (join "," (get $settings "trust")) -}}
{{- $setsTrust := or $trust (hasKey $settings "trust") -}}
{{- $_ := unset $settings "trust" -}}
{{- /* RELEASE.NAMESPACE is left out: it may be somebody's domain, such as bruit.dev. */ -}}
{{- if not (include "bruit.isSetElsewhere" (dict "root" .root "name" "ui-host")) }}
{{- $given := get $settings "ui-host" | default list }}
{{- $hosts := kindIs "slice" $given | ternary $given (list $given) }}
{{- range $service := list .root.Release.Name (printf "%s-consumers" .root.Release.Name) }}
{{- $qualified := printf "%s.%s.svc" $service $.root.Release.Namespace }}
{{- $hosts = append $hosts (printf "%s,%s,%s.cluster.local" $service $qualified $qualified) }}
{{- end }}
{{- $_ := set $settings "ui-host" $hosts }}
{{- end -}}
name: bruit
image: {{ include "bruit.image" .root }}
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
  # How long `bruit pre-stop` may wait until it is safe to stop the node.
  - {name: TERMINATION_GRACE_PERIOD_SECONDS, value: "{{ int $values.terminationGracePeriodSeconds }}"}
  {{- /* A variable, because an image before 0.7.0 would not start with the flag. */}}
  {{- if and .forgetAfter (not (include "bruit.isSetElsewhere" (dict "root" .root "name" "forget-after"))) }}
  - {name: BRUIT_FORGET_AFTER, value: {{ .forgetAfter }}}
  {{- end }}
  {{- range $values.extraEnv }}
  {{- if not (and $setsTrust (eq .name "BRUIT_TRUST")) }}
  - {{ toJson . }}
  {{- end }}
  {{- end }}
  {{- with $trust }}
  - {name: BRUIT_TRUST, value: {{ quote . }}}
  {{- end }}
ports:
  - {name: bruit-tcp, containerPort: 4150}
  - {name: bruit-http, containerPort: 4151}
  - {name: bruit-https, containerPort: 4152}
  - {name: bruit-gossip, containerPort: 4160, protocol: UDP}
  - {name: bruit-quic, containerPort: 4161, protocol: UDP}
startupProbe:
  {{- if include "bruit.probesWithToken" (dict "root" .root "settings" $settings) }}
  {{- /* A node that refuses valid tokens never starts, which ends a rollout. A hook could only delay that. */}}
  exec: {command: [bruit, members, "--node=127.0.0.1:4151", --token-file=/accounts/token, --tls-insecure]}
  timeoutSeconds: 10
  {{- else }}
  httpGet: {path: /health/startup, port: 4151}
  {{- end }}
  periodSeconds: 1
  failureThreshold: 600
{{- /* A pod has one readiness for all Services. One with a full disk stays ready, since only consumers can make room on it. */}}
readinessProbe:
  httpGet: {path: "/health/ready?consumers=true", port: 4151}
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
{{ include "bruit.securityContext" .user }}
volumeMounts:
  - {name: bruit-data, mountPath: /data}
  - {name: bruit-secret, mountPath: /secret, readOnly: true}
  {{- if ($values.serviceAccounts).enabled }}
  - {name: bruit-accounts, mountPath: /accounts, readOnly: true}
  {{- end }}
  {{- range $values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* Not empty if the release has an application, whose sidecar is `bruit sidecar` and no member. */}}
{{- define "bruit.hasTokenSidecar" -}}
{{- $hasToken := or (.Values.app).tokenSecretName (.Values.serviceAccounts).enabled }}
{{- if or (eq .Values.mode "app") (and (eq .Values.mode "sidecar") $hasToken) }}yes{{ end }}
{{- end }}

{{/*
Not empty if the Services declare 4151 as TCP. That ends a proxy's rules on paths, on which an installation may rely.
So by default it happens only where tokens are known to cross that port.
*/}}
{{- define "bruit.isHttpOpaque" -}}
{{- $inspects := (.Values.service).inspectHttp }}
{{- if kindIs "invalid" $inspects }}
{{- $hasPlainSidecar := and (include "bruit.hasTokenSidecar" .) (not (.Values.app).tls) }}
{{- if or $hasPlainSidecar (.Values.serviceAccounts).enabled }}yes{{ end }}
{{- else if not $inspects }}yes{{ end }}
{{- end }}

{{/*
The probes of both kinds of sidecar. They are commands, since the kubelet cannot reach a pod's loopback.
There is none for readiness: a sidecar that refuses publishes must not take the application out of its own Services.
*/}}
{{- define "bruit.sidecarProbes" -}}
startupProbe:
  exec: {command: [bruit, health, startup]}
  periodSeconds: 1
  timeoutSeconds: 10
  failureThreshold: 600
{{- /* It passes while the mesh is away, which a restart would not mend. */}}
livenessProbe:
  exec: {command: [bruit, health, live]}
  periodSeconds: 20
  timeoutSeconds: 10
{{- end }}

{{/* The container of `bruit sidecar`. Takes the chart's context as `root`, the entries to `push`, its `buffer` and the pod's `grace` period. */}}
{{- define "bruit.tokenSidecar" -}}
{{- $app := .root.Values.app -}}
{{- $service := printf "%s-consumers" .root.Release.Name -}}
{{- if eq .root.Values.mode "app" }}
{{- $service = printf "%s-consumers" ((.root.Values.mesh).release | default "bruit") }}
{{- with (.root.Values.mesh).namespace }}{{ $service = printf "%s.%v.svc" $service . }}{{ end }}
{{- end -}}
{{- $metricsPort := int ($app.sidecarMetricsPort | default 4153) -}}
name: bruit
image: {{ include "bruit.image" .root }}
restartPolicy: Always
args:
  - sidecar
  {{- if $app.tls }}
  - --node=https://{{ $service }}:4152
  {{- if $app.caConfigMapName }}
  - --tls-ca-file=/ca/ca.crt
  {{- else if $app.tokenSecretName }}
  - --tls-ca-file=/token/ca.crt
  {{- end }}
  {{- else }}
  - --node=http://{{ $service }}:4151
  {{- end }}
  - --token-file=/token/token
  - --topology-zone=$(POD_ZONE)
  {{- if .root.Values.monitoring.prometheus }}
  - --metrics-address=0.0.0.0:{{ $metricsPort }}
  {{- end }}
  {{- if .buffer.enabled }}
  - --buffer=/buffer
  {{- $size := .buffer.size | default "1GiB" }}
  - --buffer-size={{ kindIs "string" $size | ternary $size (int64 $size) }}
  {{- /* A preStop hook would be too early: it runs while the application may still publish. */}}
  {{- if not (hasKey (.buffer.volume | default dict) "persistentVolumeClaim") }}
  - --drain-on-stop
  {{- if not (regexMatch "(^| )--stop-timeout" (join " " $app.sidecarArgs)) }}
  {{- /* The rest is for its last report. */}}
  - --stop-timeout={{ max 1 (sub (int .grace) 10) }}s
  {{- end }}
  {{- end }}
  {{- end }}
  {{- if not $app.pushSecretName }}
  {{- range .push }}
  - {{ printf "--push=%s" . | quote }}
  {{- end }}
  {{- end }}
  {{- range $app.sidecarArgs }}
  - {{ quote . }}
  {{- end }}
env:
  - name: POD_ZONE
    valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
  {{- range $app.sidecarEnv }}
  - {{ toJson . }}
  {{- end }}
  {{- range include "bruit.pushVariables" . | fromYamlArray }}
  - {{ toJson . }}
  {{- end }}
{{ include "bruit.sidecarProbes" . }}
{{- if .root.Values.monitoring.prometheus }}
ports:
  - {name: bruit-metrics, containerPort: {{ $metricsPort }}}
{{- end }}
{{- /* With --reuse-values, the value may be missing. */}}
resources: {{ $app.sidecarResources | default (dict "requests" (dict "cpu" "10m" "memory" "16Mi")) | toJson }}
{{ include "bruit.securityContext" 65532 }}
volumeMounts:
  - {name: bruit-token, mountPath: /token, readOnly: true}
  {{- if $app.caConfigMapName }}
  - {name: bruit-ca, mountPath: /ca, readOnly: true}
  {{- end }}
  {{- if .buffer.enabled }}
  - {name: bruit-buffer, mountPath: /buffer}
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
  {{- if (.Values.serviceAccounts).enabled }}
  - name: bruit-accounts
    projected:
      defaultMode: 288
      sources:
        - {{ include "bruit.projectedToken" (dict "root" . "grace" .Values.terminationGracePeriodSeconds) }}
        {{- if include "bruit.writesTokens" . }}
        - configMap: {name: {{ .Release.Name }}-accounts}
        {{- end }}
  {{- end }}
  {{- range .Values.extraVolumes }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
