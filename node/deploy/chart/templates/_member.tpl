{{/* A node that is the sidecar of an application. */}}

{{/*
The settings that keep a member's clients on loopback, as JSON. They beat the user's, which are meant for the other nodes.
Its peers need none of these ports: they reach it over QUIC, at the pod's address.
*/}}
{{- define "bruit.loopbackSettings" -}}
{{- $given := include "bruit.given" . | fromJson }}
{{- $settings := dict }}
{{- range $name, $default := dict
  "tcp-address" ":4150" "http-address" ":4151" "https-address" ":4152" "lookupd-http-address" "" "lookupd-listen-tcp-address" ""
}}
  {{- $address := hasKey $given $name | ternary (get $given $name) $default }}
  {{- $port := regexFind ":[0-9]+$" $address }}
  {{- if and (not $port) (contains "$(" $address) }}{{ $port = $default }}{{ end }}
  {{- /* An empty address and the path of a Unix socket stay as they are. */}}
  {{- if $port }}{{ $_ := set $settings $name (print "127.0.0.1" $port) }}{{ end }}
{{- end }}
{{- /* Lookups would send other pods there. */}}
{{- if get $given "broadcast-address" }}{{ $_ := set $settings "broadcast-address" "" }}{{ end }}
{{- toJson $settings }}
{{- end }}

{{/* Its container. Takes the chart's context as `root`, and the entries to `push`. */}}
{{- define "bruit.member" -}}
{{- /* The disk goes with the pod, so the node always drains, and keeps no copies for others.
       A preStop hook would be too early: it runs while the application may still publish. */}}
{{- $settings := dict "hold-copies" false "remember-drain" false "drain-on-stop" true }}
{{- if and .push (not .root.Values.app.pushSecretName) }}{{ $_ := set $settings "push" .push }}{{ end }}
{{- $node := dict "root" .root "user" 65532 "settings" $settings "forgetAfter" "15m" }}
{{- $_ := set $node "overrides" (include "bruit.loopbackSettings" .root | fromJson) }}
{{- /* With tokens, `localhost` would let the application past them, and so into all queues of the mesh. */}}
{{- if not (include "bruit.hasTokens" .root) }}{{ $_ := set $node "trust" "localhost" }}{{ end }}

{{- $container := include "bruit.container" $node | fromYaml }}
{{- $_ := set $container "restartPolicy" "Always" }}
{{- $_ := set $container "env" (concat $container.env (include "bruit.pushVariables" . | fromYamlArray)) }}
{{- /* Only its peers' ports are open to other pods. */}}
{{- $ports := list }}
{{- range $container.ports }}{{ if eq (.protocol | default "TCP") "UDP" }}{{ $ports = append $ports . }}{{ end }}{{ end }}
{{- $_ := set $container "ports" $ports }}
{{- omit $container "startupProbe" "readinessProbe" "livenessProbe" | toYaml }}
{{ include "bruit.sidecarProbes" . }}
{{- end }}
