---
# Other hosts cannot see a host's defaults, so each host publishes what they need.
- name: Describe the node
  ansible.builtin.set_fact:
    flowstone_node:
      name: "{{ inventory_hostname }}"
      host: "{{ flowstone_host }}"
      id: "{{ flowstone_node_id | string }}"
      roles: "{{ (flowstone_roles.split(',') if flowstone_roles is string else flowstone_roles) | map('trim') | sort }}"

- name: Check the inventory
  run_once: true
  ansible.builtin.assert:
    quiet: true
    that:
      - ansible_play_hosts | length == groups.flowstone | length
      - flowstone_secrets_dir is string and flowstone_package is string
      - flowstone_nodes | map(attribute='id') | select('match', '[0-9]+$') | unique | length == groups.flowstone | length
      - flowstone_nodes | map(attribute='host') | unique | length == groups.flowstone | length
      - flowstone_nodes | map(attribute='roles') | flatten | unique | sort == ['broker', 'controller']
    fail_msg: >-
      The inventory needs flowstone_secrets_dir, flowstone_package, a broker and a controller.
      Each host needs its own flowstone_node_id and flowstone_host. This playbook needs all hosts, so leave --limit out.
