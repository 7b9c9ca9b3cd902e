{{- if eq .Values.mode "sidecar" }}
{{- $app := deepCopy .Values.app.podSpec }}
{{- $_ := required "mode sidecar needs your application in app.podSpec.containers" $app.containers }}
{{- /* The disk goes with the pod, so the node always drains, and keeps no copies for others.
       A preStop hook would be too early: it runs while the application may still publish. */}}
{{- $settings := dict "hold-copies" false "remember-drain" false "drain-on-stop" true }}
{{- $push := list }}
{{- range $queue, $to := .Values.app.push }}
{{- $url := required (printf "app.push needs a url for %s" $queue) $to.url }}
{{- $entry := printf "%s=%s concurrency=%d" $queue $url (int ($to.concurrency | default 16)) }}
{{- with $to.health }}{{ $entry = printf "%s health=%s" $entry . }}{{ end }}
{{- with index $to "content-type" }}{{ $entry = printf "%s content-type=%s" $entry (nospace .) }}{{ end }}
{{- $push = append $push $entry }}
{{- end }}
{{- if $push }}{{ $_ := set $settings "push" $push }}{{ end }}
{{- $node := dict "root" . "user" 65532 "settings" $settings }}
{{- $sidecar := set (include "bruit.container" $node | fromYaml) "restartPolicy" "Always" }}
{{- /* A node that refuses publishes must not take the application out of its own Services. */}}
{{- $_ := unset $sidecar "readinessProbe" }}
{{- $pod := include "bruit.pod" . | fromYaml }}
{{- $volumes := append $pod.volumes (dict "name" "bruit-data" "emptyDir" dict) }}
{{- $buffer := .Values.app.buffer | default dict }}
{{- $grace := $app.terminationGracePeriodSeconds | default .Values.terminationGracePeriodSeconds }}
{{- with .Values.app.tokenSecretName }}
{{- $sidecar = include "bruit.tokenSidecar" (dict "root" $ "push" $push "member" $sidecar "buffer" $buffer "grace" $grace) | fromYaml }}
{{- /* None of the nodes' volumes: extraVolumes has everybody's tokens, and the key of their certificate. */}}
{{- $volumes = list (dict "name" "bruit-token" "secret" (dict "secretName" . "defaultMode" 288)) }}
{{- end }}
{{- $hasClaim := and $buffer.enabled (hasKey ($buffer.volume | default dict) "persistentVolumeClaim") }}
{{- if $buffer.enabled }}
{{- $_ := required "app.buffer needs app.tokenSecretName: a member has a disk already" .Values.app.tokenSecretName }}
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
