---
# Each playbook begins here, with all hosts at once. Nothing is changed.
- name: Read the inventory
  flowstone_decide:
    step: inventory
  register: flowstone_node
  no_log: true

- name: Check the inventory
  when: flowstone_node.problems | length > 0
  ansible.builtin.fail:
    msg: "{{ flowstone_node.problems | join(' ') }}"

# Two runs for one cluster meet on these hosts, also with --limit, or if one of them knows of a new host.
- name: Keep other runs away
  when: not ansible_check_mode and flowstone_locked | default({}) is not failed
  run_once: true
  delegate_to: "{{ item }}"
  flowstone_lock:
  loop: "{{ (groups.flowstone | sort)[:5] }}"
  register: flowstone_locked

- name: Survey the hosts
  ignore_unreachable: true
  any_errors_fatal: false
  ansible.builtin.import_tasks: survey.yml

- name: Continue without an unreachable host
  when: flowstone_found is unreachable
  ansible.builtin.meta: end_host

- name: Ask the cluster for its nodes and users
  when:
    - flowstone_playbook not in ['upgrade', 'migrate']
    - flowstone_serving[:1] == [inventory_hostname]
  vars:
    flowstone_serving: >-
      {{ ansible_play_hosts | zip(ansible_play_hosts | map('extract', hostvars, 'flowstone_found'))
        | selectattr('1.is_serving_broker', 'defined') | selectattr('1.is_serving_broker') | map('first') | list }}
  flowstone_ask:
    passwords: "{{ flowstone_node.sealed_passwords }}"
    users: "{{ flowstone_node.users }}"
    has_grants: "{{ ansible_play_hosts | map('extract', hostvars, 'flowstone_found') | map(attribute='granted.serial', default=0) | max > 0 }}"
  register: flowstone_asked

- name: Refuse what would lose data or found a second cluster
  flowstone_decide:
    step: guard
  register: flowstone_plan

- name: Ask before a change that may be a slip
  when: flowstone_questions | length > 0 and not flowstone_node.confirm and not ansible_check_mode
  run_once: true
  vars:
    flowstone_questions: "{{ ansible_play_hosts | map('extract', hostvars, ['flowstone_plan', 'questions']) | flatten | unique }}"
  block:
    - name: Ask the operator
      ansible.builtin.pause:
        prompt: "{{ (flowstone_questions + ['Type yes to go on']) | join(flowstone_line_end) }}"
      vars:
        flowstone_line_end: "\n"
      register: flowstone_typed

    - name: Stop without a yes
      when: flowstone_typed.user_input | default('') | trim != 'yes'
      ansible.builtin.fail:
        msg: "{{ flowstone_questions | join(' ') }} Nothing was changed. If you mean that, repeat the playbook with -e flowstone_confirm=true."
