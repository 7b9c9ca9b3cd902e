{{- define "bruit.pushPolicies" -}}
backoff, channel-concurrency, expire, fair, force, lease, max-attempts, max-depth, only, order, priority, rate, start, unused
{{- end }}

{{/* Not empty if policies in app.push apply. 0.5.0 ignored them, and they can drop messages or need another permission. */}}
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
