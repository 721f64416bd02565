{{/* `helm upgrade --reuse-values` leaves out the defaults of values that the installed chart lacks. So no template relies on them. */}}

{{/* The labels of selectors. They cannot change. */}}
{{- define "flowstone.selector" -}}
app.kubernetes.io/name: flowstone
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The labels of an object, as JSON. The arguments are the chart's context, and maps of further labels. */}}
{{- define "flowstone.labels" -}}
{{- $labels := include "flowstone.selector" (first .) | fromYaml }}
{{- range append (rest .) (first .).Values.commonLabels }}{{ $labels = merge $labels (. | default dict) }}{{ end }}
{{- toJson $labels }}
{{- end }}

{{/* The name of a StatefulSet may have 52 characters. */}}
{{- define "flowstone.name" -}}
{{ ternary .Release.Name (printf "%s-flowstone" .Release.Name) (contains "flowstone" .Release.Name) | trunc 41 | trimSuffix "-" }}
{{- end }}

{{- define "flowstone.protocol" -}}
{{ if .Values.scram.secret }}SASL_{{ end }}{{ if .Values.tls.secret }}SSL{{ else }}PLAINTEXT{{ end }}
{{- end }}

{{/* Empty unless the brokers serve the schema registry. */}}
{{- define "flowstone.hasRegistry" -}}
{{ if (.Values.schemaRegistry | default dict).enabled }}true{{ end }}
{{- end }}

{{/* The values of the external listener as JSON, with its port step. They are empty if there is none. */}}
{{- define "flowstone.external" -}}
{{- $external := merge (dict) (.Values.external | default dict) (dict "type" "LoadBalancer" "port" 9094) }}
{{- $hasOwnPorts := eq $external.type "NodePort" }}
{{- if not $external.host }}
{{- $external = dict }}
{{- else if not (or .Values.scram.secret $external.allowAnonymous) }}
{{- fail "Anybody who reaches the external listener could read and change the cluster. Set scram.secret, or external.allowAnonymous=true." }}
{{- else if not (or .Values.tls.secret $external.allowPlaintext (eq $external.type "ClusterIP")) }}
{{- fail "The external listener would carry records without TLS. Set tls.secret. If the network is trusted, set external.allowPlaintext=true." }}
{{- else if not (or $hasOwnPorts (contains "{id}" $external.host)) }}
{{- fail "Each broker needs an address of its own. Put {id} into external.host, or set external.type=NodePort." }}
{{- else if and $hasOwnPorts (eq (int $external.port) 9094) }}
{{- fail "Set external.port to the node port of broker 0, such as 31090." }}
{{- else }}
{{- $_ := set $external "step" (ternary 1 0 $hasOwnPorts) }}
{{- end }}
{{- toJson $external }}
{{- end }}

{{/* The labels of the hook's pod. No Service or disruption budget selects them. */}}
{{- define "flowstone.checkSelector" -}}
app.kubernetes.io/name: flowstone-check
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}
