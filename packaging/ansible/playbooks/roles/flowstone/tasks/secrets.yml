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
      {{ flowstone_users | map('quote') | map('regex_replace', '^', '--user ') | join(' ') }}
      --bootstrap {{ flowstone_brokers | rejectattr('name', 'eq', flowstone_remove) | map(attribute='host') | join(':9092,') | quote }}:9092
      {{ flowstone_secrets | quote }}
      {{ flowstone_nodes | rejectattr('name', 'eq', flowstone_remove) | map(attribute='host') | map('quote') | join(' ') }}
  register: flowstone_created
  check_mode: false
  changed_when: flowstone_created.stdout | length > 0
