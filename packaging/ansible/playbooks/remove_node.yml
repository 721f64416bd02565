---
- name: Remove the host that flowstone_remove names
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
    flowstone_playbook: remove_node
  tasks:
    - name: Run remove.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: remove.yml

- name: Name the hosts that were skipped
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
    flowstone_playbook: remove_node
  tasks:
    - name: Run end.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: end.yml
