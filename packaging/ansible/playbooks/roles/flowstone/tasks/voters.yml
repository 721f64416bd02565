---
- name: Describe the quorum
  run_once: true
  delegate_to: "{{ flowstone_broker }}"
  ansible.builtin.command: flowstone cluster quorum --json
  register: flowstone_quorum
  until: flowstone_quorum.rc == 0
  check_mode: false
  changed_when: false

- name: Make each controller a voter
  when: "'controller' in flowstone_node.roles and inventory_hostname != flowstone_founder"
  delegate_to: "{{ flowstone_broker }}"
  # The quorum changes by one voter at a time.
  throttle: 1
  check_mode: false
  vars:
    flowstone_directory: "{{ flowstone_found.formatted.get(flowstone_log_dirs[0], {}).get('id') }}"
    flowstone_votes: >-
      {{ (flowstone_quorum.stdout | from_json).replicas | rejectattr('role', 'eq', 'observer')
        | selectattr('node', 'eq', flowstone_node.id | int) | map(attribute='directory') | list }}
  block:
    - name: Remove the voter of a lost disk
      when: flowstone_votes | length > 0 and flowstone_directory not in flowstone_votes
      ansible.builtin.command: flowstone quorum remove {{ flowstone_node.id }} {{ flowstone_dry_run or '--yes' }} --timeout 1m
      changed_when: true

    - name: Add the voter
      when: flowstone_directory not in flowstone_votes and (not ansible_check_mode or flowstone_found.is_running and flowstone_votes | length == 0)
      ansible.builtin.command: >-
        flowstone quorum add {{ flowstone_node.id }} CONTROLLER://{{ flowstone_node.host | quote }}:9093 {{ flowstone_dry_run }} --timeout 1m
      changed_when: true
