{{- $fixed := dict "voters" (include "flowstone.voters" .) "protocol" (include "flowstone.protocol" .) }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (include "flowstone.name" .) }}
{{- if ne .data.voters $fixed.voters }}
{{- fail "The controllers of a cluster cannot change. Keep controllers.replicas, and if that is 0, also brokers.replicas." }}
{{- end }}
{{- if ne .data.protocol $fixed.protocol }}
{{- fail "TLS and SCRAM cannot be turned on or off in a rolling update: the first pod could not reach the others." }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "flowstone.name" . }}
  labels: {{- include "flowstone.labels" . | nindent 4 }}
data:
  {{- toYaml $fixed | nindent 2 }}
  server.properties: | {{- include "flowstone.properties" . | nindent 4 }}
