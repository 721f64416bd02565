---
- name: Check and prepare the hosts of Apache Kafka
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  environment:
    FLOWSTONE_INSTANCE: "{{ flowstone_instance | default('', true) }}"
  vars:
    ansible_pipelining: true
    flowstone_playbook: migrate
  tasks:
    - name: Run migrate.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: migrate.yml

- name: Replace Kafka, one node at a time
  hosts: flowstone_migrate
  serial: 1
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  environment:
    FLOWSTONE_INSTANCE: "{{ flowstone_instance | default('', true) }}"
  vars:
    ansible_pipelining: true
    flowstone_playbook: migrate
  tasks:
    - name: Run switch.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: switch.yml

- name: Name the hosts that were skipped
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  environment:
    FLOWSTONE_INSTANCE: "{{ flowstone_instance | default('', true) }}"
  vars:
    ansible_pipelining: true
    flowstone_playbook: migrate
  tasks:
    - name: Run end.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: end.yml
