---
- name: Continue on one broker
  when: flowstone_found is unreachable or inventory_hostname != flowstone_plan.broker or not flowstone_can_ask
  ansible.builtin.meta: end_host

- name: Wait until the cluster is healthy
  when: not ansible_check_mode and flowstone_plan.unreachable_hosts | length == 0
  flowstone_command:
    words: cluster health --wait {{ flowstone_node.wait_seconds | int }}s

# After the cluster's first start, this key of server.properties has no effect.
- name: Apply min.insync.replicas
  when: flowstone_plan.min_insync_replicas != ''
  block:
    - name: Read the cluster's min.insync.replicas
      flowstone_command:
        words: configs describe --brokers min.insync.replicas --json
      register: flowstone_described

    # A cluster that did not answer at the beginning keeps a higher value, because nobody was asked.
    - name: Set the cluster's min.insync.replicas
      when: flowstone_plan.lowers_minimum or flowstone_minimum_now | int < flowstone_plan.min_insync_replicas | int
      vars:
        flowstone_minimum_now: "{{ flowstone_described.json | map(attribute='value') | first | default(0) }}"
      flowstone_command:
        words: configs set --brokers min.insync.replicas={{ flowstone_plan.min_insync_replicas | int }} {{ '--validate-only' if ansible_check_mode else '' }}
      changed_when: true

- name: Move replicas to the new brokers
  when: flowstone_playbook == 'add_node' and flowstone_plan.unreachable_hosts | length == 0
  block:
    - name: Balance the brokers
      flowstone_command:
        words: cluster balance --json {{ flowstone_dry_run }}
      register: flowstone_balance
      changed_when: flowstone_balance.json.changes | default([]) | length > 0

    - name: List the topics
      flowstone_command:
        words: topics list --internal --json
      register: flowstone_topics

    - name: Name the topics with few replicas
      when: flowstone_few | length > 0
      vars:
        flowstone_few: "{{ flowstone_topics.json | selectattr('replication_factor', 'lt', flowstone_plan.replicas) | map(attribute='topic') | list }}"
      ansible.builtin.debug:
        msg: Some topics have few replicas. Run `flowstone partitions move {{ flowstone_few | join(' ') }} --replication-factor {{ flowstone_plan.replicas }}`.
