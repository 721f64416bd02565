---
- name: Issue new certificates
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
  tasks:
    - name: Run renew.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: renew.yml

- name: Install the new certificates, without a restart
  hosts: flowstone
  serial: 1
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
  tasks:
    - name: Run certificate.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: certificate.yml
