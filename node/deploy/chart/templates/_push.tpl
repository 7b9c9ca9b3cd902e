{{- define "bruit.pushPolicies" -}}
backoff, channel-concurrency, expire, fair, force, lease, max-attempts, max-depth, only, order, priority, rate, start, unused
{{- end }}

{{/* Not empty if policies in app.push apply. They can drop messages or need another permission, so a sidecar has to ask for them. */}}
{{- define "bruit.declaresPolicies" -}}
{{- if or (.Values.app).declarePolicies (eq .Values.mode "app") (.Values.serviceAccounts).enabled }}yes{{ end }}
{{- end }}

{{/* One value of --push. Takes the `root`, a `queue`, and its entry of app.push as `to`. What it leaves out is among bruit.ignoredValues. */}}
{{- define "bruit.pushEntry" -}}
{{- $policies := include "bruit.pushPolicies" . | splitList ", " }}
{{- $url := required (printf "app.push needs a url for %s" .queue) .to.url }}
{{- printf "%s=%s concurrency=%d" .queue $url (int (.to.concurrency | default 16)) }}
{{- with .to.health }} health={{ . }}{{ end }}
{{- with index .to "content-type" }} content-type={{ nospace . }}{{ end }}
{{- range $given, $value := omit .to "url" "concurrency" "health" "content-type" }}
  {{- $key := replace "_" "-" $given }}
  {{- if and (include "bruit.declaresPolicies" $.root) (has $key $policies) (not (has (kindOf $value) (list "invalid" "slice" "map"))) }}
    {{- /* toString would give 1e+06, and Kubernetes would expand $(NAME). */}}
    {{- printf " %s=%s" $key (kindIs "string" $value | ternary $value (toJson $value) | toRawJson | replace "$" "$$") }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
The variables of a sidecar that takes pushes from a Secret, as a YAML list. Takes the `root`, and the other entries to `push`.
Those go into BRUIT_PUSH too, since a flag would replace it. Kubernetes puts the two parts together.
*/}}
{{- define "bruit.pushVariables" -}}
{{- with .root.Values.app.pushSecretName }}
{{- $isGiven := hasKey (include "bruit.given" $.root | fromJson) "push" }}
{{- if include "bruit.hasTokenSidecar" $.root }}
{{- $isGiven = regexMatch "(^| )--?push([= ]|$)" (join " " $.root.Values.app.sidecarArgs) }}
{{- range $.root.Values.app.sidecarEnv }}{{ if eq .name "BRUIT_PUSH" }}{{ $isGiven = true }}{{ end }}{{ end }}
{{- end }}
{{- if $isGiven }}{{ fail "app.pushSecretName and your own --push or BRUIT_PUSH would replace each other: move those entries to app.push" }}{{ end }}
- name: PUSH_FROM_SECRET
  valueFrom: {secretKeyRef: {name: {{ quote . }}, key: push}}
- name: BRUIT_PUSH
  value: {{ append $.push "$(PUSH_FROM_SECRET)" | join "," | quote }}
{{- end }}
{{- end }}
