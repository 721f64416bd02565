---
- name: Describe the quorum
  run_once: true
  delegate_to: "{{ flowstone_plan.broker }}"
  flowstone_command:
    words: cluster quorum --json
  register: flowstone_quorum
  until: flowstone_quorum is not failed

- name: Make each controller a voter
  when: flowstone_plan.voter != '' and inventory_hostname != flowstone_plan.founder and flowstone_directory not in flowstone_votes
  delegate_to: "{{ flowstone_plan.broker }}"
  # The quorum changes by one voter at a time.
  throttle: 1
  vars:
    flowstone_directory: "{{ flowstone_found.formatted.get(flowstone_plan.dirs[0], {}).get('id') }}"
    flowstone_votes: >-
      {{ flowstone_quorum.json.replicas | rejectattr('role', 'eq', 'observer')
        | selectattr('node', 'eq', flowstone_plan.id | int) | map(attribute='directory') | list }}
  block:
    - name: Remove the voter of a lost disk
      when: flowstone_votes | length > 0
      flowstone_command:
        words: quorum remove {{ flowstone_plan.id }} {{ flowstone_dry_run or '--yes' }} --timeout 1m
      changed_when: true

    - name: Add the voter
      when: not ansible_check_mode or flowstone_found.is_running and flowstone_votes | length == 0
      flowstone_command:
        words: quorum add {{ flowstone_plan.id }} {{ flowstone_plan.voter | quote }} {{ flowstone_dry_run }} --timeout 1m
      changed_when: true
