---
# One host at a time. This needs no secrets, so it also upgrades a cluster that was installed by hand.
- name: Survey the host
  ansible.builtin.import_tasks: survey.yml

# The removal of the other package would stop the node without can-stop.
- name: Require an installed package of the same name
  ansible.builtin.assert:
    quiet: true
    that: flowstone_found.is_installed and flowstone_package is string and flowstone_found.is_fips == flowstone_package_is_fips
    fail_msg: flowstone_package must be a version of the package that the host has, which is flowstone or flowstone-fips.

- name: Refuse a host with several nodes
  ansible.builtin.assert:
    quiet: true
    that: not flowstone_found.has_instances
    fail_msg: The host runs flowstone@NAME, and this playbook knows only flowstone.service. Upgrade the host as upgrade.md in the manual describes.

- name: Replace the package
  vars:
    flowstone_upgrades: true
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
    flowstone_upgrades: true
    flowstone_restarts: "{{ flowstone_found.is_outdated }}"
  ansible.builtin.import_tasks: start.yml
