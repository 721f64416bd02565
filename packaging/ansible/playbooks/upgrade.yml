---
- name: Upgrade to flowstone_package
  hosts: flowstone
  serial: 1
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
  tasks:
    - name: Run upgrade.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: upgrade.yml
