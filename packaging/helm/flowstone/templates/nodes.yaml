{{- $name := include "flowstone.name" . }}
{{- range $role, $own := dict "broker" .Values.brokers "controller" .Values.controllers }}
{{- if $own.replicas }}
{{- $labels := set (include "flowstone.labels" $ | fromYaml) "app.kubernetes.io/component" $role | toJson }}
{{- $roles := ternary (list $role) (list "broker" "controller") (gt (int $.Values.controllers.replicas) 0) }}
{{- $ports := dict "broker" 9092 "controller" 9093 }}
{{- $tiered := ternary ($.Values.tiered | default dict) dict (eq $role "broker") }}
{{- $secrets := set (pick $.Values "tls" "scram") "tiered" $tiered }}
{{- $listeners := list }}
{{- range $roles }}{{ $listeners = append $listeners (printf "%s://:%d" (upper .) (get $ports .)) }}{{ end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-{{ $role }}
  labels: {{ $labels }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ $own.replicas }}
  {{- if eq $role "controller" }}
  ordinals:
    start: {{ include "flowstone.firstController" $ }}
  {{- end }}
  # No pod is ready before a quorum runs. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {{ merge (dict "checksum/config" (include "flowstone.properties" $ | sha256sum)) $.Values.podAnnotations | toJson }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 120
      securityContext: {{ toJson $.Values.podSecurityContext }}
      imagePullSecrets: {{ toJson $.Values.imagePullSecrets }}
      nodeSelector: {{ toJson $own.nodeSelector }}
      tolerations: {{ toJson $own.tolerations }}
      affinity:
        podAntiAffinity:
          {{- if eq $.Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ $labels }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector:
                  matchLabels: {{ $labels }}
            {{- end }}
      containers:
        - name: flowstone
          image: {{ required "Set image to the image that `make image` has built, in your registry." $.Values.image | quote }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources: {{ toJson $own.resources }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: KAFKA_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            {{- if and $.Values.rackLabel (eq $role "broker") }}
            - name: KAFKA_BROKER_RACK
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['{{ $.Values.rackLabel }}']"}}
            {{- end }}
            - name: CLUSTER_ID
              value: {{ $.Values.clusterId | default (printf "%s/%s" $.Release.Namespace $name | sha256sum | trunc 16 | b64enc | trimSuffix "==") | quote }}
            - name: KAFKA_PROCESS_ROLES
              value: {{ join "," $roles }}
            - name: KAFKA_LISTENERS
              value: {{ join "," $listeners }}
            - name: KAFKA_ADVERTISED_LISTENERS
              value: {{ join "," $listeners | replace "//" (printf "//$(POD_NAME).%s" (include "flowstone.domain" $)) }}
            {{- if $.Values.scram.secret }}
            - name: FLOWSTONE_SCRAM_USERS
              value: /etc/kafka/scram
            - name: FLOWSTONE_SCRAM_NODE_USER
              value: {{ quote $.Values.scram.nodeUser }}
            {{- end }}
          ports:
            {{- range $roles }}
            - {name: {{ . }}, containerPort: {{ get $ports . }}}
            {{- end }}
            - {name: metrics, containerPort: 9644}
          # /healthz also answers while the node recovers its logs.
          livenessProbe:
            httpGet: {path: /healthz, port: 9644}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: "/readyz?insync", port: 9644}
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - {name: data, mountPath: /var/lib/kafka/data}
            - {name: config, mountPath: /etc/flowstone, readOnly: true}
            - {name: run, mountPath: /run/flowstone}
            {{- range $kind, $it := $secrets }}{{ if $it.secret }}
            - {name: {{ $kind }}, mountPath: /etc/kafka/{{ $kind }}, readOnly: true}
            {{- end }}{{ end }}
            {{- if $tiered.claim }}
            - {name: store, mountPath: /mnt/tiered}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 8Mi}
        {{- range $kind, $it := $secrets }}{{ if $it.secret }}
        - name: {{ $kind }}
          secret: {secretName: {{ quote $it.secret }}}
        {{- end }}{{ end }}
        {{- with $tiered.claim }}
        - name: store
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $own.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $own.storage }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-{{ $role }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
{{- end }}
{{- end }}
