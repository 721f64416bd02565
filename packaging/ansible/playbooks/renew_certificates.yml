---
- name: Issue new certificates
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
    flowstone_playbook: renew_certificates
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
    flowstone_playbook: renew_certificates
  tasks:
    - name: Run certificate.yml
      when: flowstone_found is not unreachable and 'node.pem' in flowstone_wanted.stale
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: certificate.yml

- name: Name the hosts that were skipped
  hosts: flowstone
  become: true
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
    flowstone_playbook: renew_certificates
  tasks:
    - name: Run end.yml
      ansible.builtin.import_role:
        name: flowstone
        tasks_from: end.yml
