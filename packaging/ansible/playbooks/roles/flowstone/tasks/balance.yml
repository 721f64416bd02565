---
- name: Balance the brokers
  when: inventory_hostname == flowstone_broker and (flowstone_found.is_running or not ansible_check_mode)
  ansible.builtin.command: flowstone cluster balance --json {{ flowstone_dry_run }}
  register: flowstone_balance
  check_mode: false
  changed_when: flowstone_balance.rc == 0 and (flowstone_balance.stdout | from_json).changes | length > 0

- name: List the topics
  when: flowstone_balance is not skipped
  ansible.builtin.command: flowstone topics list --internal --json
  register: flowstone_topics
  check_mode: false
  changed_when: false

- name: Name the topics with few replicas
  when: flowstone_topics is not skipped and flowstone_few | length > 0
  vars:
    flowstone_few: "{{ flowstone_topics.stdout | from_json
      | selectattr('replication_factor', 'lt', flowstone_replicas | int) | map(attribute='topic') | list }}"
  ansible.builtin.debug:
    msg: Some topics have few replicas. Run `flowstone partitions move {{ flowstone_few | join(' ') }} --replication-factor {{ flowstone_replicas }}`.
