---
- name: Look before any change
  ansible.builtin.import_tasks: begin.yml

- name: Issue the certificates
  ansible.builtin.import_tasks: secrets.yml

- name: Compare the files
  ansible.builtin.import_tasks: compare.yml

- name: Require the CA's key or new certificates
  run_once: true
  ansible.builtin.assert:
    quiet: true
    that: >-
      (flowstone_node.secrets_dir ~ '/ca.key') is file
      or ansible_play_hosts | map('extract', hostvars, ['flowstone_wanted', 'stale']) | flatten | join is search('[.]pem')
    fail_msg: Nothing is renewed, because there is no ca.key. Put the new certificates into {{ flowstone_node.secrets_dir }}/hosts/HOST/node.pem.

- name: Trust the CA
  when: "'ca.pem' in flowstone_wanted.stale"
  ansible.builtin.import_tasks: trust.yml
