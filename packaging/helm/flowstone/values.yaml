# Required: the image of the same version as this chart, in your registry.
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
  # With 0, the first three brokers are also controllers. The controllers cannot change after the installation.
  replicas: 0
  storage: 5Gi
  storageClass: ""
  resources:
    requests: {cpu: 250m, memory: 512Mi}
    limits: {cpu: 1, memory: 512Mi}
  nodeSelector: {}
  tolerations: []

# Keys of server.properties, for all nodes. They override those of the chart, or are refused. Passwords go into a Secret of the chart.
config: {}
# Keys whose values are in your Secrets, such as flowstone.metrics.password: {name: metrics, key: password}.
secretConfig: {}

# A listener for clients outside Kubernetes. Each broker gets a Service, and any of them is a bootstrap address.
external:
  # The name by which clients reach a broker, such as kafka-{id}.example.com. Without it, there is no such listener.
  host: ""
  # LoadBalancer, NodePort, or ClusterIP for a gateway of your own.
  type: LoadBalancer
  # The port that clients use. With NodePort, it is that of broker 0, and each further broker has the next one.
  port: 9094
  # For each Service. {id} stands for the broker here too.
  annotations: {}
  loadBalancerSourceRanges: []
  # Allows the listener without scram.secret.
  allowAnonymous: false
  # Allows a LoadBalancer or a NodePort without tls.secret.
  allowPlaintext: false

# Each broker serves the schema registry on port 8081, with the TLS and the users of the clients' listener.
schemaRegistry:
  enabled: false

# Closes the controller port to other pods. Kubernetes adds up policies, so this one also admits its peers if yours refuse them.
networkPolicy:
  enabled: false
  # The peers that may reach the ports 9092 and 9644, as in `from` of a NetworkPolicy. [{namespaceSelector: {}}] admits all pods.
  # The clients may also reach the schema registry. An external listener is open to all.
  clients: []
  metrics: []
  # The voters and brokers outside this release. They may reach the ports 9092 and 9093.
  nodes: []

# A hook checks the new values, and delays an upgrade or a rollback until `flowstone cluster can-stop --allow-unavoidable` passes.
# Each pod also waits for that command before it stops, at most for five minutes.
upgradeCheck:
  enabled: true
  # It fails after this time, which must be less than Helm's --timeout.
  wait: 4m
  # They override podAnnotations and podLabels for the hook. Turn off injected sidecars that do not exit.
  podAnnotations: {}
  podLabels: {}

# Pods that start in maintenance keep their nodes stopped, for the repair commands.
maintenance: false
# Confirms that a maintenance turns TLS or SCRAM off. Remove it afterwards.
allowLessSecurity: false

tls:
  # A Secret with tls.crt, tls.key and ca.crt. All listeners then use TLS. A renewal is loaded within minutes.
  secret: ""

scram:
  # A Secret whose keys are users, and whose values are their passwords. All listeners then require SCRAM-SHA-512, and ACLs apply.
  secret: ""
  # The user of that Secret as which the nodes authenticate to each other. It is added to any super.users.
  nodeUser: nodes
  # Further users that need no ACLs.
  superUsers: [admin]
  # To turn SCRAM on in an existing cluster: confirms that you have created the users with `flowstone users set`.
  usersExist: false

# For tiered storage, whose keys go into config. Controllers do not get these.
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
podLabels: {}
# For all objects.
commonLabels: {}
priorityClassName: ""

serviceAccount:
  create: false
  # The default is the name of the release with create, or else the namespace's default account.
  name: ""
  # Such as eks.amazonaws.com/role-arn, for S3.
  annotations: {}

# For the containers of all nodes, in the syntax of a pod.
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []

# For all Services: PreferDualStack or RequireDualStack. The nodes listen on IPv4 and IPv6 in any case.
ipFamilyPolicy: ""

# Its job name is the one that the alert rules expect.
serviceMonitor:
  enabled: false
  labels: {}
  # Further fields of its endpoint, such as scheme, tlsConfig, basicAuth and interval.
  endpoint: {}

# The default is a random id for a new cluster. An existing cluster keeps its id. With voters outside the release, set theirs.
clusterId: ""
clusterDomain: cluster.local
