---
- name: Create the missing secrets on this computer
  when: flowstone_plan.uses_secrets
  run_once: true
  delegate_to: localhost
  # Unlike the keyword, the variable overrides the inventory.
  vars:
    ansible_become: false
  ansible.builtin.command:
    argv: "{{ ['sh', role_path ~ '/files/create-secrets'] + flowstone_dry_run.split() + flowstone_plan.secrets_arguments }}"
  register: flowstone_created
  check_mode: false
  changed_when: flowstone_created.stdout | length > 0

- name: Show the warnings about the secrets
  run_once: true
  when: flowstone_created.stderr | default('') | length > 0
  ansible.builtin.debug:
    msg: "{{ flowstone_created.stderr }}"
