---
- name: Balance the brokers
  when: inventory_hostname == flowstone_broker and (flowstone_found.is_running or not ansible_check_mode)
  ansible.builtin.command: flowstone cluster balance --json {{ flowstone_dry_run }}
  register: flowstone_balance
  check_mode: false
  changed_when: flowstone_balance.rc == 0 and (flowstone_balance.stdout | from_json).changes | length > 0
