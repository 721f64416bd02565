---
- name: Create the missing secrets on this computer
  run_once: true
  delegate_to: localhost
  # Unlike the keyword, the variable overrides the inventory.
  vars:
    ansible_become: false
  ansible.builtin.command:
    cmd: >-
      sh {{ role_path | quote }}/files/create-secrets {{ flowstone_dry_run }} {{ flowstone_secrets_options | default('') }}
      --bootstrap {{ flowstone_brokers | rejectattr('name', 'eq', flowstone_remove) | map(attribute='host') | join(':9092,') | quote }}:9092
      {{ flowstone_secrets | quote }}
      {{ flowstone_nodes | rejectattr('name', 'eq', flowstone_remove) | map(attribute='host') | map('quote') | join(' ') }}
  register: flowstone_created
  check_mode: false
  changed_when: flowstone_created.stdout | length > 0

- name: Show the warnings about the secrets
  run_once: true
  when: flowstone_created.stderr | length > 0
  ansible.builtin.debug:
    msg: "{{ flowstone_created.stderr }}"
