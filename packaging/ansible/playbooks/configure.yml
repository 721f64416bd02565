---
# Brings the cluster to the state of the inventory. It founds no cluster, changes no installed version, and removes no node.
- name: Prepare the hosts, start new nodes, and apply the users
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
    flowstone_playbook: configure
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
    flowstone_playbook: configure
  tasks:
    - name: Run restart.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: restart.yml

- name: Check the cluster
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
    flowstone_playbook: configure
  tasks:
    - name: Run finish.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: finish.yml

- name: Name the hosts that were skipped
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
    flowstone_playbook: configure
  tasks:
    - name: Run end.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: end.yml
