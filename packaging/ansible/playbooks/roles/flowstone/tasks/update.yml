---
# A running node comes here alone, from restart.yml. All others come at once.
- name: Update the node
  vars:
    flowstone_restarts: >-
      {{ flowstone_wanted.stale_config | length > 0 or flowstone_found.is_outdated or flowstone_plan.new_dirs | length > 0
        or flowstone_staged | length > 0 }}
  block:
    - name: Install the certificate
      when: "'node.pem' in flowstone_wanted.stale"
      ansible.builtin.import_tasks: certificate.yml

    # Until then, the node keeps the files with which it is known to start.
    - name: Wait for can-stop
      when: flowstone_found.is_running and flowstone_restarts
      ansible.builtin.import_tasks: can_stop.yml

    # This is one task, so that a keystore and its password stay together if the playbook is killed.
    - name: Replace flowstone_files together with the keys
      when: flowstone_staged | length > 0
      flowstone_replace:
        staged: "{{ flowstone_staged }}"
        texts: "{{ flowstone_wanted.sealed_texts }}"

    - name: Configure the node
      ansible.builtin.import_tasks: configuration.yml

    - name: Start the node
      when: not flowstone_found.is_running or flowstone_restarts
      ansible.builtin.import_tasks: start.yml

    - name: Wait for the restarted node
      when: flowstone_found.is_running and flowstone_restarts
      ansible.builtin.import_tasks: wait.yml
