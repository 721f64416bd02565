{{- $name := include "flowstone.name" . }}
{{- $nodes := dict "app.kubernetes.io/component" "nodes" -}}
# The bootstrap address of clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ include "flowstone.labels" (list .) }}
spec:
  {{- with .Values.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  selector: {{- include "flowstone.selector" . | nindent 4 }}
    app.kubernetes.io/component: broker
  ports:
    - {name: kafka, port: 9092}
    {{- if include "flowstone.hasRegistry" . }}
    - {name: registry, port: 8081}
    {{- end }}
---
# The names of the pods. A pod becomes ready only after the others have reached it.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{ include "flowstone.labels" (list . $nodes) }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  {{- with .Values.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  selector: {{- include "flowstone.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}
    - {name: controller, port: 9093}
    - {name: metrics, port: 9644}
{{- with $external := include "flowstone.external" . | fromJson }}
{{- range $id := until (int $.Values.brokers.replicas) }}
{{- $port := add $external.port (mul $id $external.step) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-broker-{{ $id }}
  labels: {{ include "flowstone.labels" (list $ (dict "app.kubernetes.io/component" "external")) }}
  annotations: {{ $external.annotations | default dict | toJson | replace "{id}" (toString $id) }}
spec:
  type: {{ $external.type }}
  # A broker leads some partitions before all its replicas are in sync.
  publishNotReadyAddresses: true
  {{- with $.Values.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  {{- with $external.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {{- include "flowstone.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $name }}-broker-{{ $id }}
  ports:
    - name: external
      port: {{ $port }}
      targetPort: 9094
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ $port }}
      {{- end }}
{{- end }}
{{- end }}
{{- if .Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ merge (dict) .Values.serviceMonitor.labels (include "flowstone.labels" (list .) | fromJson) | toJson }}
spec:
  # The alert rules expect job="flowstone".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "flowstone.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - {{ merge (dict "port" "metrics") (.Values.serviceMonitor.endpoint | default dict) | toJson }}
{{- end }}
