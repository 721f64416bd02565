---
- name: Read the inventory
  ansible.builtin.import_tasks: inventory.yml

- name: Require the host to remove
  run_once: true
  ansible.builtin.assert:
    quiet: true
    that: flowstone_remove in groups.flowstone and flowstone_cluster_id != ''
    fail_msg: Name a host of the inventory with -e flowstone_remove=HOST. {{ flowstone_secrets }} must have the cluster's secrets.

- name: Remove the node
  when: inventory_hostname == flowstone_remove
  vars:
    flowstone_is_broker: "{{ flowstone_node.id | int in flowstone_members.results[0].stdout | from_json | map(attribute='broker') }}"
    flowstone_voters: "{{ (flowstone_members.results[1].stdout | from_json).replicas | rejectattr('role', 'eq', 'observer') | list }}"
    flowstone_decommission: flowstone cluster decommission {{ flowstone_node.id }} --json {{ flowstone_dry_run or '--yes' }}
  block:
    - name: List the brokers and the voters
      delegate_to: "{{ flowstone_broker }}"
      ansible.builtin.command: flowstone cluster {{ item }} --json
      loop: [brokers, quorum]
      register: flowstone_members
      check_mode: false
      changed_when: false

    - name: Move the replicas to other brokers
      when: flowstone_is_broker
      delegate_to: "{{ flowstone_broker }}"
      ansible.builtin.command: "{{ flowstone_decommission }}"
      register: flowstone_moved
      check_mode: false
      changed_when: true

    - name: Remove the voter
      when: flowstone_node.id | int in flowstone_voters | map(attribute='node')
      delegate_to: "{{ flowstone_broker }}"
      ansible.builtin.command: flowstone quorum remove {{ flowstone_node.id }} {{ flowstone_dry_run or '--yes' }} --timeout 1m
      check_mode: false
      changed_when: true

    # The host may be gone for good.
    - name: Stop the node
      ignore_unreachable: true
      any_errors_fatal: false
      ansible.builtin.systemd_service:
        name: flowstone
        state: stopped
        enabled: false
      register: flowstone_stopped

    - name: Delete the node's secrets from the host
      when: flowstone_stopped is not unreachable
      ansible.builtin.file:
        path: /etc/flowstone/{{ item }}
        state: absent
      loop: [node.pem, users.properties, secrets.properties]

    - name: Unregister the broker
      when: flowstone_is_broker and not ansible_check_mode and not (flowstone_moved.stdout | from_json).unregistered
      delegate_to: "{{ flowstone_broker }}"
      ansible.builtin.command: timeout {{ flowstone_wait | quote }} {{ flowstone_decommission }} --wait
      changed_when: true

    - name: Forget the node's directories
      delegate_to: localhost
      vars:
        ansible_become: false
      ansible.builtin.file:
        path: "{{ flowstone_record }}"
        state: absent

- name: Update the targets of Prometheus and the files of clients
  ansible.builtin.import_tasks: secrets.yml

- name: Warn of the secrets on an unreachable host
  when: flowstone_stopped is unreachable
  ansible.builtin.debug:
    msg: >-
      {{ inventory_hostname }} is unreachable, and still has its certificate and the passwords of the nodes and the metrics.
      Erase its system disk, or change the nodes' password as authentication.md in the manual describes.
