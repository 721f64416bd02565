{{- $name := include "flowstone.name" . }}
{{- $installed := (include "flowstone.lookup" (list . "v1" "ConfigMap" "-config") | fromJson).data }}
{{- /* Only `helm upgrade` sees the installed ConfigMap. Otherwise the hook and the pods find these changes. */}}
{{- if and $installed (ne (int $installed.controllers) (int .Values.controllers.replicas)) }}
{{- fail (printf "The controllers of a cluster cannot change. Keep controllers.replicas=%s." $installed.controllers) }}
{{- end }}
{{- with ($installed | default dict).protocol }}
{{- $isLess := or (and (hasPrefix "SASL_" .) (not $.Values.scram.secret)) (and (hasSuffix "SSL" .) (not $.Values.tls.secret)) }}
{{- if and (ne . (include "flowstone.protocol" $)) (not $.Values.maintenance) }}
{{- fail "TLS and SCRAM cannot be turned on or off in a rolling update: the first pod could not reach the others. Follow docs/kubernetes.md." }}
{{- else if and $isLess (not $.Values.allowLessSecurity) }}
{{- fail "These values turn TLS or SCRAM off. Keep your values with --reuse-values or --values, or confirm the change with allowLessSecurity=true." }}
{{- else if and $.Values.scram.secret (not (hasPrefix "SASL_" .)) (not $.Values.scram.usersExist) }}
{{- fail "An existing cluster gets no users from scram.secret, so nobody could log in. Create them with `flowstone users set` while it runs. Then set scram.usersExist=true." }}
{{- end }}
{{- end }}
{{- include "flowstone.configObjects" (list . (print $name "-config") dict) }}
