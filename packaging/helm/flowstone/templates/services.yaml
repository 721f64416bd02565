# The bootstrap address of clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "flowstone.name" . }}
  labels: {{- include "flowstone.labels" . | nindent 4 }}
spec:
  selector: {{- include "flowstone.labels" . | nindent 4 }}
    app.kubernetes.io/component: broker
  ports:
    - {name: kafka, port: 9092}
---
# The names of the pods. A pod becomes ready only after the others have reached it.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "flowstone.name" . }}-nodes
  labels: {{- include "flowstone.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "flowstone.labels" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}
    - {name: controller, port: 9093}
    - {name: metrics, port: 9644}
{{- if .Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "flowstone.name" . }}
  labels: {{- include "flowstone.labels" . | fromYaml | merge (dict) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  # The alert rules expect job="flowstone".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "flowstone.labels" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: metrics
{{- end }}
