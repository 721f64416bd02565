---
- name: Apply the changed inventory
  ansible.builtin.import_playbook: install.yml
