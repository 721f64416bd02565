---
- name: Install the new hosts of the inventory, and move replicas to them
  ansible.builtin.import_playbook: configure.yml
  vars:
    flowstone_playbook: add_node
