---
# Brings the cluster to the state of the inventory. It changes no installed version, and removes no node.
- name: Prepare the hosts, and start new nodes
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
  tasks:
    - name: Run prepare.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: prepare.yml

- name: Update the running nodes
  hosts: flowstone
  serial: 1
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
  tasks:
    - name: Run restart.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: restart.yml

- name: Check the cluster, and create users
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
  tasks:
    - name: Run finish.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: finish.yml
