{{/* The pod template of a StatefulSet. The arguments are the chart's context, the role and the revision. */}}
{{- define "flowstone.node" -}}
{{- $root := index . 0 }}
{{- $role := index . 1 }}
{{- $values := $root.Values }}
{{- $name := include "flowstone.name" $root }}
{{- $own := get $values (print $role "s") }}
{{- $account := $values.serviceAccount | default dict }}
{{- $component := dict "app.kubernetes.io/component" $role }}
{{- $selector := merge (include "flowstone.selector" $root | fromYaml) $component | toJson }}
{{- $pod := dict "root" $root "role" $role "config" (print $name "-config") "revision" (index . 2) }}
{{- $claim := and (eq $role "broker") ($values.tiered | default dict).claim }}
{{- $annotations := dict "checksum/config" (include "flowstone.checksum" $root) "flowstone/server.properties" (include "flowstone.properties" $root) }}
{{- $_ := set $annotations "flowstone/external.properties" (include "flowstone.externalProperties" $root) -}}
metadata:
  labels: {{ include "flowstone.labels" (list $root $component $values.podLabels) }}
  annotations: {{ merge $annotations $values.podAnnotations | toJson }}
spec:
  # Five minutes for preStop, and two for the controlled shutdown.
  terminationGracePeriodSeconds: 420
  {{- if or $account.create $account.name }}
  serviceAccountName: {{ $account.name | default $name | quote }}
  {{- end }}
  affinity:
    podAntiAffinity:
      {{- if eq $values.antiAffinity "required" }}
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{ $selector }}
      {{- end }}
      preferredDuringSchedulingIgnoredDuringExecution:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - weight: 100
          podAffinityTerm:
            topologyKey: {{ . }}
            labelSelector:
              matchLabels: {{ $selector }}
        {{- end }}
  containers:
    - command: [flowstone, pod, run, --id, $(POD_INDEX)]
      resources: {{ toJson $own.resources }}
      ports:
        {{- if eq $role "broker" }}
        - {name: broker, containerPort: 9092}
        {{- if include "flowstone.hasRegistry" $root }}
        - {name: registry, containerPort: 8081}
        {{- end }}
        {{- if include "flowstone.external" $root | fromJson }}
        - {name: external, containerPort: 9094}
        {{- end }}
        {{- end }}
        {{- if or (eq $role "controller") (not $values.controllers.replicas) }}
        - {name: controller, containerPort: 9093}
        {{- end }}
        - {name: metrics, containerPort: 9644}
      lifecycle:
        preStop:
          exec: {command: [flowstone, pod, wait-to-stop]}
      # A roll continues once the node is in sync and others can use it. A recovery or a maintenance can take any time.
      startupProbe:
        exec: {command: [flowstone, pod, check-start]}
        periodSeconds: 3
        timeoutSeconds: 30
        failureThreshold: 100000000
      livenessProbe:
        httpGet: {path: /healthz, port: 9644}
        timeoutSeconds: 5
        failureThreshold: 6
      # A broker that leaves an ISR later stays a bootstrap address: the fault may be its leader's.
      readinessProbe:
        httpGet: {path: /readyz, port: 9644}
        periodSeconds: 2
        timeoutSeconds: 2
      {{- include "flowstone.container" $pod | nindent 6 }}
        - {name: data, mountPath: /var/lib/kafka/data}
        {{- if $claim }}
        - {name: store, mountPath: /mnt/tiered}
        {{- end }}
  {{- include "flowstone.pod" $pod | nindent 2 }}
    {{- with $claim }}
    - name: store
      persistentVolumeClaim: {claimName: {{ quote . }}}
    {{- end }}
{{- end }}

{{/* Changes exactly if the pods of a role are replaced. The arguments are the chart's context and the role. */}}
{{- define "flowstone.revision" -}}
{{ include "flowstone.node" (append . "") | fromYaml | toJson | sha256sum }}
{{- end }}
