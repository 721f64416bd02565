---
- name: Read the inventory
  ansible.builtin.import_tasks: inventory.yml

- name: Survey the hosts
  ansible.builtin.import_tasks: survey.yml

- name: Guard the data
  ansible.builtin.import_tasks: guard.yml

- name: Require an installed node
  ansible.builtin.assert:
    quiet: true
    that: flowstone_found.formatted | length > 0
    fail_msg: The host has no node. Run the playbook install first.

- name: Issue the certificates
  vars:
    flowstone_secrets_options: --renew {{ flowstone_renew_days | int }}
  ansible.builtin.import_tasks: secrets.yml

- name: Compare the files
  ansible.builtin.import_tasks: compare.yml

- name: Trust the CA
  ansible.builtin.import_tasks: trust.yml
