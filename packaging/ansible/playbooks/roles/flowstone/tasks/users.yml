---
- name: Apply the users
  when: flowstone_plan.users | length > 0
  run_once: true
  delegate_to: "{{ flowstone_plan.broker }}"
  vars:
    flowstone_existing: "{{ flowstone_listed.json | default([]) | map(attribute='user') | list }}"
  block:
    - name: List the users
      flowstone_command:
        words: users list --json
      register: flowstone_listed

    # Without --mechanism, an existing user's password changes for all its mechanisms.
    - name: Set the new and the changed passwords
      flowstone_command:
        words: users set {{ item | quote }} {{ '' if item in flowstone_existing else '--mechanism ' ~ flowstone_plan.mechanism }} {{ flowstone_dry_run }}
        stdin: "{{ 'any' if ansible_check_mode else flowstone_wanted.passwords[item] }}"
      loop: "{{ flowstone_plan.users | reject('in', flowstone_existing) | union(flowstone_plan.changed_passwords) }}"
      register: flowstone_set
      no_log: true
      changed_when: true
      failed_when: false

    - name: Tell why a password was not set
      when: flowstone_set.results | default([]) | selectattr('msg', 'defined') | list | length > 0
      ansible.builtin.fail:
        msg: "{{ flowstone_set.results | selectattr('msg', 'defined') | map(attribute='msg') | join(' ') }}"

    - name: Add the ACLs
      flowstone_command:
        words: acls add --principal User:{{ item.0.key | quote }} {{ item.1 }} --json {{ flowstone_dry_run }}
      loop: "{{ flowstone_node.users | dict2items | subelements('value') }}"
      loop_control:
        label: "{{ item.0.key }}: {{ item.1 }}"
      register: flowstone_acls
      changed_when: flowstone_acls.json.changes | default([]) | length > 0

- name: Keep track of what the inventory grants
  when: not ansible_check_mode and (flowstone_node.users | length > 0 or flowstone_plan.grants.record.serial > 0)
  block:
    - name: Take back what the inventory no longer has
      run_once: true
      delegate_to: "{{ flowstone_plan.broker }}"
      flowstone_grants:
        plan: "{{ flowstone_plan.grants }}"
        users: "{{ flowstone_node.users }}"
      register: flowstone_revoked

    - name: Record the users and the ACLs
      when: flowstone_revoked.record != flowstone_found.granted
      ansible.builtin.copy:
        content: "{{ flowstone_revoked.record | to_json }}"
        dest: /etc/flowstone/granted.json
        mode: "0600"
