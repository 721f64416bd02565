---
# Values that follow from the inventory, and from the state of the host.

flowstone_found: "{{ flowstone_survey.stdout | from_yaml }}"
flowstone_secrets: "{{ [inventory_dir, flowstone_secrets_dir | expanduser] | path_join }}"
flowstone_own_secrets: "{{ flowstone_secrets }}/hosts/{{ flowstone_host }}"
flowstone_cluster_id: "{{ lookup('ansible.builtin.file', flowstone_secrets ~ '/cluster-id') if (flowstone_secrets ~ '/cluster-id') is file else '' }}"
# This file lists the directories that the node has formatted. An empty directory does not prove that it is new: its disk may be missing.
flowstone_record: "{{ flowstone_secrets }}/node-{{ flowstone_node.id }}.formatted"
flowstone_recorded_dirs: "{{ lookup('ansible.builtin.file', flowstone_record).split(',') if flowstone_record is file else [] }}"
# The users with which nodes may log in, as USER=PASSWORD.
flowstone_logins: >-
  {{ lookup('ansible.builtin.file', flowstone_secrets ~ '/users.properties').splitlines() | select('match', '[^#=]+=') | list
    if (flowstone_secrets ~ '/users.properties') is file else ['nodes='] }}
flowstone_node_users: "{{ flowstone_logins | map('regex_replace', '=.*', '') | list }}"
flowstone_client_users: "{{ ['admin'] + flowstone_users | list }}"
flowstone_super_users: >-
  {{ (flowstone_node_users + ['admin']) | map('regex_replace', '^', 'User:') | list
    + (flowstone_config.get('super.users') or '').split(';') | map('trim') | select | list }}

flowstone_nodes: "{{ groups.flowstone | map('extract', hostvars, 'flowstone_node') | list }}"
flowstone_brokers: "{{ flowstone_nodes | selectattr('roles', 'contains', 'broker') | list }}"
flowstone_controllers: "{{ flowstone_nodes | selectattr('roles', 'contains', 'controller') | list }}"
# Commands for the whole cluster run on this host.
flowstone_broker: "{{ flowstone_brokers | map(attribute='name') | reject('eq', flowstone_remove) | first }}"
flowstone_dry_run: "{{ '--dry-run' if ansible_check_mode else '' }}"

flowstone_package_is_file: "{{ flowstone_package is search('[.](deb|rpm)$') }}"
flowstone_package_is_fips: "{{ 'flowstone-fips' in flowstone_package | basename }}"
flowstone_uses_apt: "{{ flowstone_found.has_apt and flowstone_package is not search('[.]rpm$') }}"

flowstone_ports: {broker: "SASL_SSL://HOST:9092", controller: "CONTROLLER://HOST:9093"}
flowstone_listeners: "{{ flowstone_node.roles | map('extract', flowstone_ports) | join(',') }}"
flowstone_replicas: "{{ [3, flowstone_brokers | length] | min }}"
flowstone_in_sync: "{{ [1, flowstone_replicas | int - 1] | max }}"
flowstone_node_keys:
  node.id: "{{ flowstone_node.id }}"
  process.roles: "{{ flowstone_node.roles }}"
  broker.rack: "{{ flowstone_rack }}"
  listeners: "{{ flowstone_listeners | replace('HOST', '') }}"
  advertised.listeners: "{{ flowstone_listeners | replace('HOST', flowstone_host) }}"
  controller.quorum.bootstrap.servers: "{{ flowstone_controllers | map(attribute='host') | sort | map('regex_replace', '$', ':9093') | list }}"
  log.dirs: "{{ flowstone_log_dirs }}"
flowstone_small_cluster_keys:
  default.replication.factor: "{{ flowstone_replicas }}"
  min.insync.replicas: "{{ flowstone_in_sync }}"
  offsets.topic.replication.factor: "{{ flowstone_replicas }}"
  transaction.state.log.replication.factor: "{{ flowstone_replicas }}"
  transaction.state.log.min.isr: "{{ flowstone_in_sync }}"
  share.coordinator.state.topic.replication.factor: "{{ flowstone_replicas }}"
  share.coordinator.state.topic.min.isr: "{{ flowstone_in_sync }}"
flowstone_keys: >-
  {{ flowstone_node_keys | combine(
    flowstone_small_cluster_keys if flowstone_brokers | length < 3 else {},
    {'flowstone.data.encryption': 'required'} if flowstone_disks else {},
    {'flowstone.registry.listener': '0.0.0.0:8081'} if flowstone_schema_registry | bool and 'broker' in flowstone_node.roles else {},
    flowstone_config,
    {'super.users': flowstone_super_users | unique(case_sensitive=true) | join(';')}) }}
# The values of these keys go into secrets.properties, so that --diff can show server.properties.
flowstone_secret_keys: 'password|passphrase|secret|jaas\.config|keystore\.key|access\.key|session\.token|s3\.proxy'

# With --check, the files of a new host do not exist.
flowstone_has_secrets: "{{ (flowstone_own_secrets ~ '/secrets.properties') is file }}"
flowstone_texts:
  ca.pem: "{{ lookup('ansible.builtin.file', flowstone_own_secrets ~ '/ca.pem', rstrip=false) if flowstone_has_secrets else '' }}"
  node.pem: "{{ lookup('ansible.builtin.file', flowstone_own_secrets ~ '/node.pem', rstrip=false) if flowstone_has_secrets else '' }}"
  users.properties: "{{ lookup('ansible.builtin.file', flowstone_own_secrets ~ '/users.properties', rstrip=false) if flowstone_has_secrets else '' }}"
flowstone_config_is_stale: "{{ 'server.properties' in flowstone_stale or 'secrets.properties' in flowstone_stale }}"
flowstone_metas: "{{ flowstone_found.formatted.values() | list }}"
flowstone_is_foreign: "{{ flowstone_metas | rejectattr('cluster', 'eq', flowstone_cluster_id) | list | length > 0 }}"
flowstone_is_renamed: "{{ flowstone_metas | length > 0 and flowstone_found.host not in ['', flowstone_host] }}"
flowstone_new_dirs: "{{ flowstone_log_dirs | reject('in', flowstone_found.formatted) | list }}"
flowstone_new_disks: "{{ flowstone_disks | dict2items | rejectattr('key', 'in', flowstone_found.mounted) | list }}"
