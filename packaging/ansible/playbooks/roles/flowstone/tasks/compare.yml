---
- name: Read the file of an adopted node
  when: flowstone_plan.is_adopted
  delegate_to: "{{ flowstone_plan.model or inventory_hostname }}"
  ansible.builtin.slurp:
    src: /etc/flowstone/server.properties
  register: flowstone_adopted
  no_log: true

- name: Read the secrets of an adopted node
  when: flowstone_plan.is_adopted and flowstone_plan.uses_secrets and flowstone_found.metrics_password != ''
  ansible.builtin.slurp:
    src: /etc/flowstone/secrets.properties
  register: flowstone_adopted_secrets
  no_log: true

# The survey's checksums save a task for each file, and tell before a file is written whether the node will restart.
- name: Find the files that differ
  flowstone_decide:
    step: files
  register: flowstone_wanted
  no_log: true
