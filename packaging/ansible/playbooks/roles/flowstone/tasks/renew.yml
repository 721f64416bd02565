---
- name: Read the inventory
  ansible.builtin.import_tasks: inventory.yml

- name: Survey the hosts
  ignore_unreachable: true
  any_errors_fatal: false
  ansible.builtin.import_tasks: survey.yml

- name: Continue without an unreachable host
  when: flowstone_survey is unreachable
  ansible.builtin.meta: end_host

# The state of the disks does not matter here.
- name: Require a node of this cluster
  ansible.builtin.assert:
    quiet: true
    that: flowstone_cluster_id != '' and 'node.pem' in flowstone_found.sums and not flowstone_is_foreign and not flowstone_is_renamed
    fail_msg: The host has no node {{ flowstone_host }} of the cluster in {{ flowstone_secrets }}. Correct the inventory, or run install first.

- name: Issue the certificates
  vars:
    flowstone_secrets_options: "{{ '--renew ' ~ flowstone_renew_days | int if (flowstone_secrets ~ '/ca.key') is file else '' }}"
  ansible.builtin.import_tasks: secrets.yml

- name: Compare the files
  ansible.builtin.import_tasks: compare.yml

- name: Require all hosts for a new CA
  ansible.builtin.assert:
    quiet: true
    that: "'ca.pem' not in flowstone_stale or ansible_play_hosts | length == groups.flowstone | length"
    fail_msg: ca.pem has changed, so all hosts must be reachable.

- name: Require the CA's key or new certificates
  run_once: true
  ansible.builtin.assert:
    quiet: true
    that: (flowstone_secrets ~ '/ca.key') is file or ansible_play_hosts | map('extract', hostvars, 'flowstone_stale') | join is search('[.]pem')
    fail_msg: Nothing is renewed, because there is no ca.key. Put the new certificates into {{ flowstone_secrets }}/hosts/HOST/node.pem.

- name: Trust the CA
  ansible.builtin.import_tasks: trust.yml
