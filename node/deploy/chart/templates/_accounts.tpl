{{/* Tokens of service accounts. The defaults are here too, since --reuse-values does not add those of new values. */}}

{{- define "bruit.audience" -}}
{{ (.Values.serviceAccounts).audience | default "bruit" }}
{{- end }}

{{/*
The source of a projected volume with the pod's `token`. Takes the chart's context as `root`, and the pod's `grace` period.
The kubelet renews a token when a fifth of its time is left. That fifth should last for a pod that is stopping.
*/}}
{{- define "bruit.projectedToken" -}}
{{- $wanted := (.root.Values.serviceAccounts).tokenSeconds | default 3600 | int }}
{{- if lt $wanted 600 }}{{ fail "serviceAccounts.tokenSeconds is a number of seconds, and at least 600" }}{{ end }}
{{- $token := dict "path" "token" "audience" (include "bruit.audience" .root) "expirationSeconds" (max $wanted (mul 6 (int .grace))) }}
{{- dict "serviceAccountToken" $token | toJson }}
{{- end }}

{{/* Not empty if the nodes' file of tokens comes from the chart, and not from the user. */}}
{{- define "bruit.writesTokens" -}}
{{- $isGiven := pick (include "bruit.given" . | fromJson) "auth-tokens-file" "config" }}
{{- if and (.Values.serviceAccounts).enabled (ne .Values.mode "app") (not $isGiven) }}yes{{ end }}
{{- end }}

{{/* Not empty if the user has given Prometheus a token. */}}
{{- define "bruit.scrapeHasToken" -}}
{{- if pick (.Values.monitoring.endpoint | default dict) "authorization" "bearerTokenSecret" "oauth2" }}yes{{ end }}
{{- end }}

{{/* Not empty if the chart makes a token for Prometheus. A PodMonitor can send only one from a Secret. */}}
{{- define "bruit.makesScrapeToken" -}}
{{- if and (include "bruit.writesTokens" .) .Values.monitoring.prometheus (not (include "bruit.scrapeHasToken" .)) }}yes{{ end }}
{{- end }}

{{/* The settings with which nodes verify tokens. */}}
{{- define "bruit.authSettings" -}}
{{- $accounts := .Values.serviceAccounts | default dict }}
{{- if $accounts.enabled }}
{{- /* That is the default, but not for an `image.tag` before 0.8.0. */}}
http-auth: all
{{- if include "bruit.writesTokens" . }}
auth-tokens-file: /accounts/tokens.json
{{- end }}
auth-jwt-issuer: {{ required "serviceAccounts.issuer needs the `issuer` of `kubectl get --raw /.well-known/openid-configuration`" $accounts.issuer | toJson }}
auth-jwt-audience: {{ include "bruit.audience" . | quote }}
{{- $keys := $accounts.keys | default "cluster" }}
{{- if eq $keys "cluster" }}
{{- /* Only the API server may see the token that is meant for it. */}}
{{- range $name, $_ := .Values.settings }}
{{- if eq (replace "_" "-" $name) "auth-jwt-keys" }}{{ fail "give serviceAccounts.keys in place of the setting auth-jwt-keys" }}{{ end }}
{{- end }}
auth-jwt-keys: https://kubernetes.default.svc/openid/v1/jwks
auth-jwt-ca-file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt
auth-jwt-token-file: /var/run/secrets/kubernetes.io/serviceaccount/token
{{- else if ne $keys "issuer" }}
auth-jwt-keys: {{ quote $keys }}
{{- end }}
{{- end }}
{{- end }}

{{/* Not empty if the user has given `bruit pre-stop` a token. */}}
{{- define "bruit.hookHasToken" -}}
{{- range .Values.extraEnv }}{{ if eq .name "BRUIT_TOKEN" }}yes{{ end }}{{ end }}
{{- range .Values.preStopArgs }}{{ if hasPrefix "--token-file" (toString .) }}yes{{ end }}{{ end }}
{{- end }}

{{/*
Not empty if a command in a node's pod is sure to get in with the pod's token: the chart has granted that, the keys are this cluster's,
and the node listens on loopback and wants no certificate. Takes the chart's context as `root`, and the node's `settings`.
*/}}
{{- define "bruit.probesWithToken" -}}
{{- $isSure := include "bruit.writesTokens" .root }}
{{- if ne ((.root.Values.serviceAccounts).keys | default "cluster") "cluster" }}{{ $isSure = "" }}{{ end }}
{{- range $name := list "http-address" "https-address" "tls-client-auth-policy" }}
{{- if or (hasKey $.settings $name) (include "bruit.isSetElsewhere" (dict "root" $.root "name" $name)) }}{{ $isSure = "" }}{{ end }}
{{- end }}
{{- $isSure }}
{{- end }}
