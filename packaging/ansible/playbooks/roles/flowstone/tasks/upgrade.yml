---
# One host at a time. This needs no secrets, so it also upgrades an adopted cluster.
- name: Continue without an unreachable host
  when: flowstone_found is unreachable
  ansible.builtin.meta: end_host

- name: Replace the package
  ansible.builtin.import_tasks: package.yml

- name: Find out whether the package has restarted the node
  ansible.builtin.import_tasks: survey.yml

- name: Wait for can-stop
  when: flowstone_found.is_running and flowstone_found.is_outdated
  ansible.builtin.import_tasks: can_stop.yml

# A node that was stopped on purpose stays stopped. One that has failed must start before the next host's turn.
- name: Restart the node
  when: not flowstone_found.is_stopped
  vars:
    flowstone_restarts: "{{ flowstone_found.is_outdated }}"
  block:
    - name: Start the node
      ansible.builtin.import_tasks: start.yml

    - name: Wait for the node
      ansible.builtin.import_tasks: wait.yml
