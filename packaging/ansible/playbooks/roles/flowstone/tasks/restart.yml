---
# One host at a time.
- name: Update a running node
  when: flowstone_found.is_running
  vars:
    flowstone_restarts: "{{ flowstone_config_is_stale or flowstone_found.is_outdated or flowstone_new_dirs | length > 0 }}"
  block:
    - name: Install the certificate
      ansible.builtin.import_tasks: certificate.yml

    # Until then, the node keeps the files with which it is known to start.
    - name: Wait for can-stop
      when: flowstone_restarts
      ansible.builtin.import_tasks: can_stop.yml

    - name: Configure the node
      ansible.builtin.import_tasks: configuration.yml

    - name: Restart the node
      when: flowstone_restarts
      ansible.builtin.import_tasks: start.yml
