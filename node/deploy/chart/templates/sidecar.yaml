{{- if has .Values.mode (list "sidecar" "app") }}
{{- $app := deepCopy .Values.app.podSpec }}
{{- $_ := required (printf "mode %s needs your application in app.podSpec.containers" .Values.mode) $app.containers }}
{{- $push := list }}
{{- range $queue, $to := .Values.app.push }}
{{- if kindIs "string" $to }}{{ $to = dict "url" $to }}{{ end }}
{{- if not (kindIs "map" $to) }}{{ fail (printf "app.push needs a url for %s" $queue) }}{{ end }}
{{- $push = append $push (include "bruit.pushEntry" (dict "root" $ "queue" $queue "to" $to)) }}
{{- end }}
{{- $pod := include "bruit.pod" . | fromYaml }}
{{- $buffer := .Values.app.buffer | default dict }}
{{- if not (kindIs "map" $buffer) }}{{ fail "app.buffer has keys: write app.buffer.enabled=true" }}{{ end }}
{{- $sidecar := dict }}
{{- $volumes := list }}

{{- if include "bruit.hasTokenSidecar" . }}
{{- $grace := $app.terminationGracePeriodSeconds | default .Values.terminationGracePeriodSeconds }}
{{- $sidecar = include "bruit.tokenSidecar" (dict "root" . "push" $push "buffer" $buffer "grace" $grace) | fromYaml }}
{{- /* None of the nodes' volumes: extraVolumes has everybody's tokens, and the key of their certificate. */}}
{{- with .Values.app.tokenSecretName }}
{{- $volumes = list (dict "name" "bruit-token" "secret" (dict "secretName" . "defaultMode" 288)) }}
{{- else }}
{{- $token := include "bruit.projectedToken" (dict "root" . "grace" $grace) | fromJson }}
{{- $volumes = list (dict "name" "bruit-token" "projected" (dict "sources" (list $token) "defaultMode" 288)) }}
{{- end }}
{{- with .Values.app.caConfigMapName }}
{{- if not $.Values.app.tls }}{{ fail "app.caConfigMapName needs app.tls=true" }}{{ end }}
{{- $volumes = append $volumes (dict "name" "bruit-ca" "configMap" (dict "name" .)) }}
{{- end }}

{{- else }}
{{- if $buffer.enabled }}{{ fail "app.buffer needs app.tokenSecretName or serviceAccounts.enabled: a member has a disk already" }}{{ end }}
{{- $sidecar = include "bruit.member" (dict "root" . "push" $push) | fromYaml }}
{{- $volumes = append $pod.volumes (dict "name" "bruit-data" "emptyDir" dict) }}
{{- end }}

{{- $hasClaim := and $buffer.enabled (hasKey ($buffer.volume | default dict) "persistentVolumeClaim") }}
{{- if $buffer.enabled }}
{{- if and $hasClaim (gt (int .Values.app.replicas) 1) }}{{ fail "only one pod can use the claim in app.buffer.volume" }}{{ end }}
{{- $volumes = append $volumes (set (deepCopy ($buffer.volume | default (dict "emptyDir" dict))) "name" "bruit-buffer") }}
{{- end }}
{{- $_ := set $app "initContainers" (prepend ($app.initContainers | default list) $sidecar) }}
{{- $_ := set $app "volumes" (concat (initial $volumes) ($app.volumes | default list) (list (last $volumes))) }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-app
  labels: {{- include "bruit.labels" . | nindent 4 }}
spec:
  {{- /* 0 is a value too. */}}
  {{- if not (kindIs "invalid" .Values.app.replicas) }}
  replicas: {{ .Values.app.replicas }}
  {{- end }}
  {{- if $hasClaim }}
  {{- /* The next pod cannot get ready while this one has the buffer. */}}
  strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 1}}
  {{- end }}
  selector:
    matchLabels: {{- include "bruit.labels" . | nindent 6 }}
      app.kubernetes.io/component: app
  template:
    metadata:
      labels: {{- include "bruit.labels" . | nindent 8 }}
        app.kubernetes.io/component: app
        {{- with .Values.app.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- include "bruit.annotations" . | nindent 6 }}
    spec: {{- mergeOverwrite $pod $app | toYaml | nindent 6 }}
{{- end }}
