---
- name: Check the migrated hosts
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  environment:
    FLOWSTONE_INSTANCE: "{{ flowstone_instance | default('', true) }}"
  vars:
    ansible_pipelining: true
    flowstone_playbook: migrate_back
  tasks:
    - name: Run migrate.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: migrate.yml

- name: Go back to Kafka, one node at a time
  hosts: flowstone_migrate_back
  serial: 1
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  environment:
    FLOWSTONE_INSTANCE: "{{ flowstone_instance | default('', true) }}"
  vars:
    ansible_pipelining: true
    flowstone_playbook: migrate_back
  tasks:
    - name: Run switch.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: switch.yml

- name: Clean up, and name the hosts that were skipped
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  environment:
    FLOWSTONE_INSTANCE: "{{ flowstone_instance | default('', true) }}"
  vars:
    ansible_pipelining: true
    flowstone_playbook: migrate_back
  tasks:
    - name: Run clean_up.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: clean_up.yml

    - name: Run end.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: end.yml
