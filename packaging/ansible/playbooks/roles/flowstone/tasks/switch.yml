---
# One host at a time.
- name: Wait for can-stop
  when: flowstone_found.is_running or flowstone_found.kafka.runs
  ansible.builtin.import_tasks: can_stop.yml

# This is one task, so that a node is not left stopped if the playbook is killed.
- name: Switch the node
  flowstone_kafka:
    step: "{{ 'to_flowstone' if flowstone_playbook == 'migrate' else 'to_kafka' }}"
    seconds: "{{ flowstone_node.wait_seconds }}"
