---
# The variables of the inventory. Relative paths begin at the inventory's directory.

# In a migrated or hand-made cluster, the nodes keep their files, which tell their ids, roles, names and directories.

# Required for each host, unless it has a migrated or hand-made node: its node.id.
flowstone_node_id:
# Required: a deb or an rpm on this computer. Or a name in the hosts' repositories: flowstone, flowstone-fips, flowstone=0.6.0-1.
flowstone_package:
# The directory on this computer for the CA, the passwords and the recovery keys. Each cluster needs its own, unless it is migrated or hand-made.
flowstone_secrets_dir:

# The name or the IPv4 address by which clients and other nodes reach the host.
flowstone_host: "{{ inventory_hostname }}"
# [broker], [controller] or both. A new node of a migrated or hand-made cluster is a broker by default.
flowstone_roles: [broker, controller]
flowstone_rack:
# More listeners of a broker, such as [{name: REPLICATION, port: 9094, host: 10.0.1.1}]. The protocol is SASL_SSL, unless `protocol` names another.
flowstone_listeners: []

# The empty disks to encrypt, such as {disk1: /dev/nvme1n1}. The first one holds the metadata.
flowstone_disks: {}
# Without the TPM, a person types the recovery key after each boot.
flowstone_tpm: true
# Directories outside /var/lib/flowstone need ReadWritePaths= in a drop-in of the service.
flowstone_log_dirs: "{{ flowstone_disks | map('regex_replace', '^(.+)$', '/var/lib/flowstone/\\1/data') | list or ['/var/lib/flowstone/data'] }}"
# Runs `flowstone host tune`, and installs chrony if no time service runs.
flowstone_tune: true

# Each broker serves the schema registry on port 8081, with HTTPS and the SCRAM users. Open that port in the hosts' firewalls.
flowstone_schema_registry: false

# Keys for server.properties. They override the secured configuration, and null removes a key. super.users adds to the nodes and admin.
# Each run also sets the cluster-wide min.insync.replicas to the value in that file. It asks before it lowers the value.
flowstone_config: {}
# Keys for one host. They add to flowstone_config.
flowstone_host_config: {}
# Files that keys name, such as {/etc/kafka/keystore.jks: files/n4.jks}. A change restarts the node.
flowstone_files: {}
# SCRAM users, each with a list of options for `flowstone acls add`. After a question, the playbooks take back what this no longer lists.
flowstone_users: {}
# The user in secrets/users.properties as which the nodes log in.
flowstone_node_user: nodes

# For migrate: the systemd unit of Apache Kafka, such as kafka.service, and the path of its server.properties.
flowstone_kafka_unit:
flowstone_kafka_config:
# For migrate, if a machine has a second service of Kafka: a name for that one, such as controller. Flowstone runs there as flowstone@NAME.
flowstone_instance:
# For a migrated cluster: opens the metrics to other hosts, on port 9644, for the user prometheus with this password. A flowstone_instance has port 9645.
flowstone_metrics_password:

# The longest wait for can-stop, and for a node to be in sync.
flowstone_wait: 30m
# renew_certificates renews those that expire within this many days.
flowstone_renew_days: 36500
# For one run, with -e: answers the playbook's question with yes.
flowstone_confirm: false
# For one run, with -e: the hosts that have lost their data, separated by commas. They join as empty nodes.
flowstone_lost: ""
# For remove_node, with -e: the host to remove.
flowstone_remove: ""
# For migrate and migrate_back, with -e: only these hosts, separated by commas.
flowstone_only: ""
