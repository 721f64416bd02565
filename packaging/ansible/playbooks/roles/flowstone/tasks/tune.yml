---
- name: Tune the host
  ansible.builtin.command: flowstone host tune --json {{ flowstone_dry_run }}
  register: flowstone_tuning
  check_mode: false
  changed_when: flowstone_tuning.stdout | from_json | length > 0

- name: Check the host
  ansible.builtin.command: flowstone host check --json
  register: flowstone_checked
  check_mode: false
  changed_when: false
  failed_when: flowstone_checked.stdout | length == 0

- name: Install a time service
  when: flowstone_checked.stdout | from_json | selectattr('check', 'eq', 'time service') | selectattr('found', 'eq', 'none runs') | list | length > 0
  block:
    - name: Install chrony
      ansible.builtin.package:
        name: chrony
        update_cache: true

    - name: Start chrony
      when: not ansible_check_mode
      ansible.builtin.systemd_service:
        name: "{{ 'chrony' if flowstone_found.has_apt else 'chronyd' }}"
        state: started
        enabled: true
