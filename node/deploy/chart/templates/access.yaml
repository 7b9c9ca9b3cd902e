{{- /* This renders nothing. It fails with all problems at once, so that one correction of the values is enough. */}}
{{- $problems := "" }}
{{- if ne .Values.mode "app" }}
{{- $problems = print (include "bruit.choiceProblems" .) (include "bruit.settingProblems" .) (include "bruit.callerProblems" .) }}
{{- end }}
{{- if include "bruit.hasTokenSidecar" . }}
{{- $problems = print $problems (include "bruit.sidecarProblems" .) }}
{{- end }}
{{- if $problems }}
{{- /* A mistyped value may be the cause, and a chart that fails prints no notes. */}}
{{- $unknown := print (include "bruit.unknownSections" .) (include "bruit.ignoredValues" .) }}
{{- fail (printf "these values need a change. See `bruit help kubernetes`.%s%s" $problems $unknown) }}
{{- end }}
