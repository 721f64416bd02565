# Required: the image that `make image` has built, in your registry.
image: ""
imagePullSecrets: []

brokers:
  replicas: 3
  storage: 20Gi
  storageClass: ""
  # A node starts one shard for each CPU of its limit.
  resources:
    requests: {cpu: 1, memory: 2Gi}
    limits: {cpu: 2, memory: 2Gi}
  nodeSelector: {}
  tolerations: []

controllers:
  # With 0, each broker is also a controller. The number of controllers cannot change after the installation.
  replicas: 0
  storage: 5Gi
  storageClass: ""
  resources:
    requests: {cpu: 250m, memory: 512Mi}
    limits: {cpu: 1, memory: 512Mi}
  nodeSelector: {}
  tolerations: []

# Keys of server.properties, for all nodes. They override those of the chart.
config: {}

tls:
  # A Secret with tls.crt, tls.key and ca.crt. All listeners then use TLS.
  secret: ""

scram:
  # A Secret whose keys are users, and whose values are their passwords. All listeners then require SCRAM-SHA-512, and ACLs apply.
  secret: ""
  # The user of that Secret as which the nodes authenticate to each other.
  nodeUser: nodes
  # Further users that need no ACLs.
  superUsers: [admin]

# For tiered storage, whose keys go into config. Only brokers get these.
tiered:
  # A Secret with credentials, key pairs or a CA. Its files are in /etc/kafka/tiered.
  secret: ""
  # A ReadWriteMany claim for rsm.config.storage.root. It is mounted at /mnt/tiered.
  claim: ""

# Whether two pods of one role must be on different Kubernetes nodes: required or preferred.
antiAffinity: required
# The pod label that becomes broker.rack. Kubernetes 1.35 and later copy this one from the pod's node.
rackLabel: topology.kubernetes.io/zone

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  # For io_uring, install packaging/seccomp.json on the Kubernetes nodes, and use {type: Localhost, localhostProfile: FILE}.
  seccompProfile: {type: RuntimeDefault}
podAnnotations: {}

serviceMonitor:
  enabled: false
  labels: {}

# The default is derived from the namespace and the name of the release.
clusterId: ""
clusterDomain: cluster.local
