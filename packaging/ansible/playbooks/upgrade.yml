---
- name: Check all hosts
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
    flowstone_playbook: upgrade
  tasks:
    - name: Run begin.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: begin.yml

- name: Upgrade to flowstone_package
  hosts: flowstone
  serial: 1
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
    flowstone_playbook: upgrade
  tasks:
    - name: Run upgrade.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: upgrade.yml

- name: Name the hosts that were skipped
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
    flowstone_playbook: upgrade
  tasks:
    - name: Run end.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: end.yml
