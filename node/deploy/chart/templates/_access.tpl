{{/* Who gets in. Nodes would refuse clients, or not start, only once a rollout has replaced them. So the chart checks first. */}}

{{/* The value of an entry of `env`. A text with `$(` is known only in the pod, so no check judges it. */}}
{{- define "bruit.textOfVariable" -}}
{{- if .valueFrom }}$({{ .name }}){{ else }}{{ .value | default "" }}{{ end }}
{{- end }}

{{/*
The user's settings for nodes, from `settings` and `extraEnv`, as a JSON object of texts by the names of the flags.
A file of settings is not seen, and counts for nothing.
*/}}
{{- define "bruit.given" -}}
{{- $given := dict }}
{{- range .Values.extraEnv }}
  {{- if hasPrefix "BRUIT_" .name }}
    {{- $_ := set $given (trimPrefix "BRUIT_" .name | lower | replace "_" "-") (include "bruit.textOfVariable" .) }}
  {{- end }}
{{- end }}
{{- range $name, $value := .Values.settings }}
  {{- if not (kindIs "invalid" $value) }}{{ $_ := set $given (replace "_" "-" $name) (join "," $value) }}{{ end }}
{{- end }}
{{- toJson $given }}
{{- end }}

{{/* Not empty if the nodes ask for tokens. */}}
{{- define "bruit.hasTokens" -}}
{{- $given := include "bruit.given" . | fromJson }}
{{- if or (.Values.serviceAccounts).enabled (get $given "auth-tokens-file") (get $given "auth-http-address") }}yes{{ end }}
{{- end }}

{{/* Whom the nodes serve without a token, with commas between the entries. */}}
{{- define "bruit.trust" -}}
{{- get (include "bruit.given" . | fromJson) "trust" | nospace | splitList "," | compact | join "," }}
{{- end }}

{{/* Not empty if this value of --trust is known to serve some addresses and not others. */}}
{{- define "bruit.goesByAddress" -}}
{{- if and . (not (has "any" (splitList "," .))) (not (contains "$(" .)) }}yes{{ end }}
{{- end }}

{{/*
What shows that a service mesh puts its proxy into the release's pods, or nothing. A pod's own word beats its namespace's.
Not every installer may read its namespace, so that is tried only in a cluster that has Istio or Linkerd.
*/}}
{{- define "bruit.signOfProxy" -}}
{{- $switches := list "sidecar.istio.io/inject" "linkerd.io/inject" "consul.hashicorp.com/connect-inject" }}
{{- $sign := "" }}
{{- $isOff := false }}
{{- range $name, $value := .Values.podAnnotations }}
  {{- if and (has $name $switches) (has (toString $value) (list "false" "disabled")) }}
    {{- $isOff = true }}
  {{- else if or (has $name $switches) (regexMatch "^(sidecar|proxy)[.]istio[.]io/|^config[.].*linkerd[.]io/" $name) }}
    {{- $sign = printf "the annotation %s" $name }}
  {{- end }}
{{- end }}
{{- if $isOff }}
{{- else if $sign }}
  {{- $sign }}
{{- else if regexMatch "istio[.]io/|linkerd[.]io/" (join " " .Capabilities.APIVersions) }}
  {{- $namespace := (lookup "v1" "Namespace" "" .Release.Namespace).metadata | default dict }}
  {{- /* This label beats a revision's. */}}
  {{- $istio := dig "labels" "istio-injection" (dig "labels" "istio.io/rev" "disabled" $namespace) $namespace }}
  {{- $linkerd := dig "annotations" "linkerd.io/inject" "disabled" $namespace }}
  {{- if or (ne $istio "disabled") (ne $linkerd "disabled") }}the namespace {{ .Release.Namespace }}{{ end }}
{{- end }}
{{- end }}

{{/* A line for each problem with the choice between tokens and trusted networks. */}}
{{- define "bruit.choiceProblems" -}}
{{- $given := include "bruit.given" . | fromJson }}
{{- $hasTokens := include "bruit.hasTokens" . }}
{{- $trust := include "bruit.trust" . }}
{{- if not (or $hasTokens $trust) }}
- Nobody could use the nodes. Choose tokens, or the networks whose clients need none:
    serviceAccounts.enabled=true      tokens of Kubernetes' service accounts, with serviceAccounts.issuer
    settings.auth-tokens-file=FILE    your own tokens, from extraVolumes
    settings.auth-http-address=URL    an authorisation server
    settings.trust=10.244.0.0/16      no token from this network: write that of your pods
    settings.trust=any                no token from anywhere, also behind a service mesh's proxy
    settings.trust=localhost          only member sidecars, and clients with a certificate
  {{- if (.Values.app).tokenSecretName }}
  app.tokenSecretName gives the sidecar a token, but makes no node ask for it.
  {{- end }}
  {{- if get $given "config" }}
  The chart cannot read your file of settings, so repeat its choice in the values.
  {{- end }}

{{- else if include "bruit.goesByAddress" $trust }}
  {{- with include "bruit.signOfProxy" . }}
- settings.trust={{ $trust }} cannot tell clients apart, since {{ . }} asks for a service mesh's proxy, which hides their addresses. Use tokens without settings.trust, or settings.trust=any with the service mesh's own policies.
  {{- end }}
  {{- if and (eq $trust "localhost") (not $hasTokens) (not (get $given "tls-client-auth-policy")) }}
    {{- if eq .Values.mode "daemonset" }}
- settings.trust=localhost is only the node's own pod, not the other pods of its host. Write their network, or use tokens.
    {{- else if include "bruit.hasTokenSidecar" . }}
- settings.trust=localhost would refuse the sidecar, since no node asks for the token of app.tokenSecretName. Give the nodes tokens, or write the network of your pods.
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* A line for each setting with which a node would not start. */}}
{{- define "bruit.settingProblems" -}}
{{- $given := include "bruit.given" . | fromJson }}
{{- /* YAML reads a bare `off` as false. */}}
{{- if has (get $given "http-auth" | lower) (list "off" "false") }}
- The setting http-auth=off is gone: with tokens, HTTP needs them too. Remove it, and name clients that have none in settings.trust.
{{- end }}
{{- if hasKey $given "auth-optional" }}
- The setting auth-optional is gone. Remove it. settings.trust=any serves clients without a token, and lists them.
{{- end }}
{{- if and (get $given "tls-client-auth-policy") (not (or (get $given "tls-root-ca-file") (get $given "config"))) }}
- The setting tls-client-auth-policy needs the clients' CA in settings.tls-root-ca-file.
{{- end }}
{{- range (.Values.serviceAccounts).tokens }}
  {{- range .authorizations }}
    {{- /* Only the plain cases: the node parses the pattern, and has the last word. */}}
    {{- if and .topic (not (regexMatch `\^|\\A|^[(?:]*[.][*]` (toString .topic))) }}
- The topic {{ .topic }} in serviceAccounts.tokens would match inside other names. Begin it with ^, or with .* if you mean that.
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* A line for each of the chart's own callers that the nodes would refuse, or that would show its token to the network unasked. */}}
{{- define "bruit.callerProblems" -}}
{{- $given := include "bruit.given" . | fromJson }}
{{- $hasTokens := include "bruit.hasTokens" . }}
{{- $trust := include "bruit.trust" . }}

{{- /* Kubernetes stops a pod whose hook has failed, so a scale-down would leave its messages behind. */}}
{{- $hookGetsIn := or (not $hasTokens) (.Values.serviceAccounts).enabled (include "bruit.hookHasToken" .) }}
{{- $hookGetsIn = or $hookGetsIn (regexMatch "(^|,)(any|localhost|127[.])|[$][(]" $trust) }}
{{- if and (ne .Values.mode "daemonset") (not $hookGetsIn) }}
- The hook `bruit pre-stop` could not drain a node. Give it an admin's token: BRUIT_TOKEN in extraEnv, or --token-file in preStopArgs.
{{- end }}

{{- if .Values.monitoring.prometheus }}
  {{- $endpoint := .Values.monitoring.endpoint | default dict }}
  {{- if or (include "bruit.makesScrapeToken" .) (include "bruit.scrapeHasToken" .) }}
    {{- if not $endpoint.scheme }}
- Prometheus sends a token, so write monitoring.endpoint.scheme: https, with `port: bruit-https` and a tlsConfig, or http for clear text.
    {{- end }}
  {{- else }}
    {{- $mayBeTrusted := not (has $trust (list "" "localhost")) }}
    {{- $mayHaveCredentials := or (and (not $hasTokens) ($endpoint.tlsConfig).cert) .Values.monitoring.scrapeClass }}
    {{- $needsNone := or (regexMatch "changes|[$][(]" (get $given "http-auth")) (get $given "config") }}
    {{- if and (or $hasTokens $trust) (not (or $mayBeTrusted $mayHaveCredentials $needsNone)) }}
- The nodes would refuse Prometheus. Add its network to settings.trust{{ if $hasTokens }}, or give it a token in monitoring.endpoint.authorization{{ end }}.
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* A line for each problem with the values of `bruit sidecar`. */}}
{{- define "bruit.sidecarProblems" -}}
{{- $app := .Values.app }}
{{- if not (kindIs "bool" $app.tls) }}
- The sidecar sends a token, so write app.tls: true for TLS, or false for clear text, as under a service mesh that encrypts.
{{- else if and (not $app.tls) (not (hasKey $app "pushSecretName")) }}
{{- /* Only the defaults of a chart before 0.8.0 lack that key, and there `false` stood without anybody's choice. */}}
- The sidecar sends a token, so write app.tls. --reuse-values has kept an earlier chart's default for it: use --reset-then-reuse-values.
{{- end }}
{{- if regexMatch "(^| )--?allow-remote" (join " " $app.sidecarArgs) }}
- --allow-remote is gone from app.sidecarArgs. Name the sidecar's other clients there with --trust=NETWORK.
{{- end }}

{{- $trust := "" }}
{{- range $app.sidecarEnv }}{{ if eq .name "BRUIT_TRUST" }}{{ $trust = include "bruit.textOfVariable" . }}{{ end }}{{ end }}
{{- $flags := list }}
{{- range regexFindAll " --?trust[= ][^ ]+" (print " " (join " " $app.sidecarArgs)) -1 }}
  {{- $flags = append $flags (regexReplaceAll "^ --?trust." . "") }}
{{- end }}
{{- $trust = join "," $flags | default $trust | nospace }}
{{- if and .Values.monitoring.prometheus (not $trust) }}
- The sidecar would refuse Prometheus. Name its network in app.sidecarArgs with --trust=NETWORK, which opens only the metrics.
{{- end }}
{{- if include "bruit.goesByAddress" $trust }}
  {{- with include "bruit.signOfProxy" . }}
- The sidecar's --trust={{ $trust }} cannot tell clients apart, since {{ . }} asks for a service mesh's proxy, which hides their addresses. Write --trust=any.
  {{- end }}
{{- end }}
{{- end }}
