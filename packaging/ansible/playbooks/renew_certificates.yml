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
      when: flowstone_survey is not unreachable
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: certificate.yml

- name: Name the hosts that keep their old certificates
  hosts: flowstone
  gather_facts: false
  tasks:
    - name: Fail for an unreachable host
      when: flowstone_survey is unreachable
      ansible.builtin.fail:
        msg: "{{ inventory_hostname }} is unreachable, and keeps its old certificate. Repeat the playbook when the host is back."
