---
# One host at a time.
- name: Update a running node
  when:
    - flowstone_found is not unreachable and flowstone_found.is_running
    - >-
      flowstone_wanted.stale | length > 0 or flowstone_found.is_outdated or flowstone_plan.new_dirs | length > 0
      or flowstone_staged | length > 0 or not flowstone_plan.is_recorded
  ansible.builtin.include_tasks: update.yml
