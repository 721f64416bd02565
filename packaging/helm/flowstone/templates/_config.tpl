{{/*
The voters in controller.quorum.voters as JSON: "inside" has the ids of pods, and "outside" the entries of other hosts.
The pods know their own addresses, and their volumes know which of them vote. So it is empty without voters outside.
*/}}
{{- define "flowstone.voters" -}}
{{- $pods := untilStep 1000 (int (add 1000 .Values.controllers.replicas)) 1 }}
{{- $all := concat $pods (until (int .Values.brokers.replicas)) | toStrings }}
{{- $inside := list }}
{{- $outside := list }}
{{- range $entry := get (.Values.config | default dict) "controller.quorum.voters" | toString | nospace | splitList "," | compact }}
{{- if not (regexMatch "^[0-9]+@.+:[0-9]+$" $entry) }}
{{- fail "controller.quorum.voters can only have entries of the form ID@HOST:PORT." }}
{{- end }}
{{- $id := splitList "@" $entry | first }}
{{- if or (has $id $all) (regexMatch (printf "@%s-(broker|controller)-%s[.:]" (include "flowstone.name" $) $id) $entry) }}
{{- $inside = append $inside $id }}
{{- else }}
{{- $outside = append $outside $entry }}
{{- end }}
{{- end }}
{{- $pods = $pods | default (until (int (min (len $inside) .Values.brokers.replicas))) }}
{{- if and (or $inside $outside) (ne (sortAlpha $inside | toJson) (toStrings $pods | sortAlpha | toJson)) }}
{{- fail "Of the pods of this release, controller.quorum.voters can only name all dedicated controllers, or else the first brokers." }}
{{- end }}
{{- ternary (dict "inside" (join "," $inside) "outside" (join "," $outside)) dict (not (empty $outside)) | toJson }}
{{- end }}

{{/* `config` as JSON, divided into "plain" and "secret". The values are texts. */}}
{{- define "flowstone.config" -}}
{{- $derived := "The pod derives it from its ordinal and its cluster" }}
{{- $listeners := "The listeners follow from the values tls, scram and external" }}
{{- $refused := dict
  "node.id" $derived "broker.id" $derived "process.roles" $derived
  "controller.quorum.voters" $derived
  "listeners" $listeners "advertised.listeners" $listeners
  "flowstone.registry.listener" "Use schemaRegistry.enabled"
  "log.dir" "Use log.dirs" }}
{{- $fixed := dict
  "controller.listener.names" (list "CONTROLLER")
  "inter.broker.listener.name" (list "BROKER")
  "flowstone.metrics.listener" (list "[::]:9644" "0.0.0.0:9644") }}
{{- $fromSecrets := .Values.secretConfig | default dict }}
{{- $config := omit (.Values.config | default dict) "controller.quorum.voters" }}
{{- range $key := concat (keys $config) (keys $fromSecrets) }}
{{- if hasKey $refused $key }}
{{- fail (printf "%s cannot be set. %s." $key (get $refused $key)) }}
{{- else if and (hasKey $fixed $key) (not (has (get $config $key) (get $fixed $key))) }}
{{- fail (printf "%s can only be %s, because the pods and their probes rely on it." $key (get $fixed $key | join " or ")) }}
{{- else if and (hasKey $config $key) (hasKey $fromSecrets $key) }}
{{- fail (printf "%s is in config and in secretConfig. Remove one." $key) }}
{{- end }}
{{- end }}
{{- $parts := dict "plain" dict "secret" dict }}
{{- range $key, $value := $config }}
{{- $isSecret := regexMatch "password|passphrase|secret|jaas\\.config|keystore\\.key|access\\.key|session\\.token|s3\\.proxy" $key }}
{{- /* Without toJson, Helm writes a large number as 1e+09. */}}
{{- $_ := set (ternary $parts.secret $parts.plain $isSecret) $key (ternary $value (toJson $value) (kindIs "string" $value)) }}
{{- end }}
{{- toJson $parts }}
{{- end }}

{{/* The keys that all nodes share. If a key occurs twice, the image takes the last one. */}}
{{- define "flowstone.properties" -}}
{{- $replicas := min 3 .Values.brokers.replicas }}
{{- $inSync := max 1 (sub $replicas 1) }}
{{- $protocol := include "flowstone.protocol" . }}
{{- $own := merge (dict) (.Values.config | default dict) (.Values.secretConfig | default dict) -}}
controller.listener.names=CONTROLLER
inter.broker.listener.name=BROKER
listener.security.protocol.map=BROKER:{{ $protocol }},CONTROLLER:{{ $protocol }},EXTERNAL:{{ $protocol }}
log.dirs=/var/lib/kafka/data/logs
default.replication.factor={{ $replicas }}
min.insync.replicas={{ $inSync }}
offsets.topic.replication.factor={{ $replicas }}
transaction.state.log.replication.factor={{ $replicas }}
transaction.state.log.min.isr={{ $inSync }}
share.coordinator.state.topic.replication.factor={{ $replicas }}
share.coordinator.state.topic.min.isr={{ $inSync }}
flowstone.memory.percent=50
{{- if include "flowstone.hasRegistry" . }}
flowstone.registry.listener=[::]:8081
{{- end }}
{{- if .Values.tls.secret }}
config.providers=dir
config.providers.dir.param.allowed.paths=/etc/kafka/tls
ssl.keystore.type=PEM
{{- if not (hasKey $own "ssl.keystore.key") }}
ssl.keystore.location=/etc/kafka/tls
{{- end }}
ssl.truststore.type=PEM
{{- if not (hasKey $own "ssl.truststore.certificates") }}
ssl.truststore.location=/etc/kafka/tls/ca.crt
{{- end }}
{{- end }}
{{- if .Values.scram.secret }}
sasl.enabled.mechanisms=SCRAM-SHA-512
sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512
sasl.mechanism.controller.protocol=SCRAM-SHA-512
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:{{ prepend .Values.scram.superUsers .Values.scram.nodeUser | join ";User:" }}
{{- end }}
{{- range $key, $value := (include "flowstone.config" . | fromJson).plain }}
{{ $key }}={{ $value | replace "\\" "\\\\" | replace "\n" "\\n" }}
{{- end }}
{{- end }}

{{- define "flowstone.externalProperties" -}}
# The addresses for clients outside Kubernetes.
{{- with include "flowstone.external" . | fromJson }}
external.host={{ .host }}
external.port={{ int .port }}
external.port.step={{ int .step }}
{{- end }}
{{- end }}

{{/* Changes if a node must restart. The number of pods and `maintenance` are not part of it. */}}
{{- define "flowstone.checksum" -}}
{{- $external := pick (include "flowstone.external" . | fromJson) "host" "port" "step" }}
{{- $voters := include "flowstone.voters" . }}
{{- list (include "flowstone.properties" .) (include "flowstone.config" .) $external $voters .Values.clusterDomain | toJson | sha256sum }}
{{- end }}

{{/* The ConfigMap, and the Secret with the passwords of `config`. The arguments are the chart's context, a name and annotations. */}}
{{- define "flowstone.configObjects" -}}
{{- $root := index . 0 }}
{{- $metadata := dict "name" (index . 1) "labels" (include "flowstone.labels" (list $root) | fromJson) "annotations" (index . 2) | toJson }}
{{- $name := include "flowstone.name" $root -}}
apiVersion: v1
kind: ConfigMap
metadata: {{ $metadata }}
data:
  protocol: {{ include "flowstone.protocol" $root }}
  controllers: {{ int $root.Values.controllers.replicas | quote }}
  server.properties: | {{- include "flowstone.properties" $root | nindent 4 }}
  pods.properties: |
    name={{ $name }}
    domain={{ $name }}-nodes.{{ $root.Release.Namespace }}.svc.{{ $root.Values.clusterDomain }}
    brokers={{ int $root.Values.brokers.replicas }}
    controllers={{ int $root.Values.controllers.replicas }}
    maintenance={{ $root.Values.maintenance | default false }}
    allow.less.security={{ $root.Values.allowLessSecurity | default false }}
    check.stops={{ dig "enabled" true ($root.Values.upgradeCheck | default dict) }}
    broker.revision={{ include "flowstone.revision" (list $root "broker") }}
    controller.revision={{ include "flowstone.revision" (list $root "controller") }}
    {{- with include "flowstone.voters" $root | fromJson }}
    inside.voters={{ .inside }}
    outside.voters={{ .outside }}
    {{- end }}
  external.properties: | {{- include "flowstone.externalProperties" $root | nindent 4 }}
{{- with (include "flowstone.config" $root | fromJson).secret }}
---
apiVersion: v1
kind: Secret
metadata: {{ $metadata }}
data:
  {{- range $key, $value := . }}
  {{ quote $key }}: {{ b64enc $value | quote }}
  {{- end }}
{{- end }}
{{- end }}
