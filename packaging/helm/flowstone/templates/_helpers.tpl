{{- define "flowstone.labels" -}}
app.kubernetes.io/name: flowstone
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The name of a StatefulSet may have 52 characters. */}}
{{- define "flowstone.name" -}}
{{ ternary .Release.Name (printf "%s-flowstone" .Release.Name) (contains "flowstone" .Release.Name) | trunc 41 | trimSuffix "-" }}
{{- end }}

{{- define "flowstone.domain" -}}
{{ include "flowstone.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The ordinal of a pod is its node id. Those of the brokers begin at 0. */}}
{{- define "flowstone.firstController" }}1000{{ end }}

{{- define "flowstone.voters" -}}
{{- $role := ternary "controller" "broker" (gt (int .Values.controllers.replicas) 0) }}
{{- $first := ternary (include "flowstone.firstController" .) 0 (eq $role "controller") }}
{{- range $at := until (int (.Values.controllers.replicas | default .Values.brokers.replicas)) }}
{{- if $at }},{{ end }}{{ add $first $at }}@{{ include "flowstone.name" $ }}-{{ $role }}-{{ add $first $at }}.{{ include "flowstone.domain" $ }}:9093
{{- end }}
{{- end }}

{{- define "flowstone.protocol" -}}
{{ if .Values.scram.secret }}SASL_{{ end }}{{ if .Values.tls.secret }}SSL{{ else }}PLAINTEXT{{ end }}
{{- end }}

{{/* The keys that all nodes share. If a key occurs twice, the image takes the last one. */}}
{{- define "flowstone.properties" -}}
{{- $replicas := min 3 .Values.brokers.replicas }}
{{- $inSync := max 1 (sub $replicas 1) -}}
controller.quorum.voters={{ include "flowstone.voters" . }}
controller.listener.names=CONTROLLER
inter.broker.listener.name=BROKER
listener.security.protocol.map=BROKER:{{ include "flowstone.protocol" . }},CONTROLLER:{{ include "flowstone.protocol" . }}
log.dirs=/var/lib/kafka/data/logs
default.replication.factor={{ $replicas }}
min.insync.replicas={{ $inSync }}
offsets.topic.replication.factor={{ $replicas }}
transaction.state.log.replication.factor={{ $replicas }}
transaction.state.log.min.isr={{ $inSync }}
share.coordinator.state.topic.replication.factor={{ $replicas }}
share.coordinator.state.topic.min.isr={{ $inSync }}
flowstone.memory.percent=50
flowstone.metrics.listener=0.0.0.0:9644
{{- if .Values.tls.secret }}
config.providers=dir
config.providers.dir.param.allowed.paths=/etc/kafka/tls
ssl.keystore.type=PEM
ssl.keystore.key=${dir:/etc/kafka/tls:tls.key}
ssl.keystore.certificate.chain=${dir:/etc/kafka/tls:tls.crt}
ssl.truststore.type=PEM
ssl.truststore.location=/etc/kafka/tls/ca.crt
{{- end }}
{{- if .Values.scram.secret }}
sasl.enabled.mechanisms=SCRAM-SHA-512
sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512
sasl.mechanism.controller.protocol=SCRAM-SHA-512
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:{{ prepend .Values.scram.superUsers .Values.scram.nodeUser | join ";User:" }}
{{- end }}
{{- range $key, $value := .Values.config }}
{{- /* Without toJson, Helm writes a large number as 1e+09. */}}
{{ $key }}={{ if kindIs "string" $value }}{{ $value | replace "\\" "\\\\" | replace "\n" "\\n" }}{{ else }}{{ toJson $value }}{{ end }}
{{- end }}
{{- end }}
