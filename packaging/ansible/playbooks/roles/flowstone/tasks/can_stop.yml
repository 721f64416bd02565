---
# As in the package's own restart, an outage that no waiting can avoid is accepted.
- name: Wait until the cluster can do without the node
  when: not ansible_check_mode
  flowstone_command:
    words: cluster can-stop -c {{ flowstone_found.config_file }} --allow-unavoidable --wait {{ flowstone_plan.stop_seconds | int }}s
    advice: "{{ 'Unreachable: ' ~ flowstone_plan.unreachable_hosts | join(', ') ~ '.' if flowstone_plan.unreachable_hosts else '' }}"
