---
- name: Found the cluster if there is none, and apply the inventory
  ansible.builtin.import_playbook: configure.yml
  vars:
    flowstone_playbook: install
