---
- name: Look before any change
  ansible.builtin.import_tasks: begin.yml

- name: Remove the node
  run_once: true
  vars:
    flowstone_answer: "{{ (ansible_play_hosts | map('extract', hostvars, 'flowstone_asked') | selectattr('answer', 'defined') | first).answer }}"
    flowstone_decommission: cluster decommission {{ flowstone_plan.removed_id }} --json {{ flowstone_dry_run or '--yes' }}
    # The host may be gone for good.
    flowstone_is_gone: "{{ flowstone_node.remove in flowstone_plan.unreachable_hosts }}"
  block:
    - name: Move the replicas to other brokers
      when: flowstone_plan.removed_id in flowstone_answer.brokers
      delegate_to: "{{ flowstone_plan.broker }}"
      flowstone_command:
        words: "{{ flowstone_decommission }}"
      register: flowstone_moved
      changed_when: true

    - name: Remove the voter
      when: flowstone_plan.removed_id in flowstone_answer.voters
      delegate_to: "{{ flowstone_plan.broker }}"
      flowstone_command:
        words: quorum remove {{ flowstone_plan.removed_id }} {{ flowstone_dry_run or '--yes' }} --timeout 1m
      changed_when: true

    - name: Stop the node
      when: not flowstone_is_gone
      delegate_to: "{{ flowstone_node.remove }}"
      ansible.builtin.systemd_service:
        name: flowstone
        state: stopped
        enabled: false

    - name: Delete the node's secrets from the host
      when: flowstone_plan.uses_secrets and not flowstone_is_gone
      delegate_to: "{{ flowstone_node.remove }}"
      ansible.builtin.file:
        path: /etc/flowstone/{{ item }}
        state: absent
      loop: [node.pem, users.properties, secrets.properties]

    - name: Unregister the broker
      when: flowstone_moved is not skipped and not ansible_check_mode and not flowstone_moved.json.unregistered
      delegate_to: "{{ flowstone_plan.broker }}"
      flowstone_command:
        words: "{{ flowstone_decommission }} --wait"
        seconds: "{{ flowstone_node.wait_seconds }}"
      changed_when: true

    - name: Forget the node's directories
      when: flowstone_plan.uses_secrets
      delegate_to: localhost
      vars:
        ansible_become: false
      ansible.builtin.file:
        path: "{{ flowstone_record }}"
        state: absent

    - name: Warn of the secrets that stay on the host
      when: flowstone_is_gone or not flowstone_plan.uses_secrets
      ansible.builtin.debug:
        msg: >-
          {{ flowstone_node.remove }} {{ 'is unreachable, and ' if flowstone_is_gone else '' }}still has its certificate and the passwords of the nodes.
          Erase its system disk, or change the nodes' password as authentication.md in the manual describes.

- name: Update the targets of Prometheus and the files of clients
  ansible.builtin.import_tasks: secrets.yml
