---
- name: Start or restart the service
  when: flowstone_found.is_installed or not ansible_check_mode
  ansible.builtin.systemd_service:
    name: flowstone
    state: "{{ 'restarted' if flowstone_restarts else 'started' }}"
    enabled: "{{ omit if flowstone_playbook == 'upgrade' else true }}"
    daemon_reload: "{{ flowstone_plan.is_adopted | default(false) }}"
  register: flowstone_started
  # The next task fails with the node's log.
  failed_when: flowstone_started.msg is defined and 'Unable to' not in flowstone_started.msg

- name: Tell why the node does not start
  when: flowstone_started.msg is defined
  ansible.builtin.import_tasks: wait.yml
