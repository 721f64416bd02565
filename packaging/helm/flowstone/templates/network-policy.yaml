{{- $policy := .Values.networkPolicy | default dict }}
{{- if $policy.enabled }}
{{- $external := include "flowstone.external" . | fromJson }}
{{- if not (or $policy.clients $external) }}
{{- fail "No client could connect. Name the clients in networkPolicy.clients. [{namespaceSelector: {}}] admits all pods." }}
{{- end }}
{{- if and (include "flowstone.voters" . | fromJson) (not $policy.nodes) }}
{{- fail "The voters outside this release could not connect. Name them in networkPolicy.nodes." }}
{{- end }}
{{- $nodes := dict "matchLabels" (include "flowstone.selector" . | fromYaml) | toJson }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "flowstone.name" . }}
  labels: {{ include "flowstone.labels" (list .) }}
spec:
  podSelector: {{ $nodes }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 9092}, {port: 9093}, {port: 9644}]
      from: [{podSelector: {{ $nodes }}}]
    - ports: [{port: 9092}, {port: 9644}]
      from: [{podSelector: {matchLabels: {{ include "flowstone.checkSelector" . | fromYaml | toJson }}}}]
    {{- with $policy.nodes }}
    - ports: [{port: 9092}, {port: 9093}]
      from: {{ toJson . }}
    {{- end }}
    {{- range $port, $peers := dict "9092" $policy.clients "9644" $policy.metrics }}
    {{- with $peers }}
    - ports: [{port: {{ $port }}}]
      from: {{ toJson . }}
    {{- end }}
    {{- end }}
    {{- if include "flowstone.hasRegistry" . }}
    - ports: [{port: 8081}]
      from: {{ append ($policy.clients | default list) (dict "podSelector" (fromJson $nodes)) | toJson }}
    {{- end }}
    {{- if $external }}
    - ports: [{port: 9094}]
    {{- end }}
{{- end }}
