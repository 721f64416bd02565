---
- name: Install the new hosts of the inventory
  ansible.builtin.import_playbook: install.yml

- name: Move replicas to the new brokers
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
  tasks:
    - name: Run balance.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: balance.yml
