{{/* What `helm upgrade` learns from the installed objects. */}}

{{/* Is empty only if the upgrade is known to remove no pod, and to replace none outside a maintenance. */}}
{{- define "flowstone.mayStopPods" -}}
{{- range $role, $own := dict "broker" .Values.brokers "controller" .Values.controllers }}
{{- $set := include "flowstone.lookup" (list $ "apps/v1" "StatefulSet" (print "-" $role)) | fromJson }}
{{- $isChanged := ne (dig "metadata" "annotations" "checksum/pods" "" $set) (include "flowstone.revision" (list $ $role)) }}
{{- if or (and $own.replicas $isChanged (not (and $set $.Values.maintenance))) (gt (int (dig "spec" "replicas" 0 $set)) (int $own.replicas)) }}true{{ end }}
{{- end }}
{{- end }}

{{/* Fails if brokers would be removed in maintenance, or if no ready one would stay. */}}
{{- define "flowstone.checkRemoval" -}}
{{- $set := include "flowstone.lookup" (list . "apps/v1" "StatefulSet" "-broker") | fromJson }}
{{- $installed := int (dig "spec" "replicas" 0 $set) }}
{{- if gt $installed (int .Values.brokers.replicas) }}
{{- $advice := printf "Keep brokers.replicas=%d (upgradeCheck.enabled=false skips this check)." $installed }}
{{- $config := include "flowstone.lookup" (list . "v1" "ConfigMap" "-config") | fromJson }}
{{- if or .Values.maintenance (contains "maintenance=true" (dig "data" "pods.properties" "" $config)) }}
{{- fail (print "Brokers cannot be removed in maintenance, because they may have replicas. " $advice) }}
{{- end }}
{{- $hasReadyPod := false }}
{{- range $id := until (int .Values.brokers.replicas) }}
{{- range include "flowstone.lookup" (list $ "v1" "Pod" (print "-broker-" $id)) | fromJson | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $hasReadyPod = true }}{{ end }}
{{- end }}
{{- end }}
{{- if and (dig "status" "readyReplicas" 0 $set) (not $hasReadyPod) }}
{{- fail (print "The upgrade would remove all brokers that are ready. " $advice) }}
{{- end }}
{{- end }}
{{- end }}
