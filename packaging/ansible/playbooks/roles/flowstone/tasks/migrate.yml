---
# All hosts at once, while Kafka runs. switch.yml follows.
- name: Look before any change
  ansible.builtin.import_tasks: begin.yml

- name: Check the nodes that run Kafka
  when: flowstone_playbook == 'migrate' and flowstone_plan.is_due and flowstone_found.kafka.runs
  block:
    - name: Check the node
      ansible.builtin.import_tasks: check_kafka.yml

    - name: Report what would change
      ansible.builtin.debug:
        msg: "{{ flowstone_checked_kafka.report }}"

    - name: Refuse a node that Flowstone cannot replace
      when: flowstone_checked_kafka.wrong | length > 0
      ansible.builtin.fail:
        msg: "{{ flowstone_checked_kafka.wrong | join(' ') }} flowstone_config changes keys for Flowstone only, and null removes a key."

- name: Order the nodes
  run_once: true
  flowstone_decide:
    step: order
  register: flowstone_order

- name: List the nodes in their order
  ansible.builtin.add_host:
    name: "{{ item }}"
    groups: flowstone_{{ flowstone_playbook }}
  loop: "{{ flowstone_order.hosts }}"
  changed_when: false

# The packaged configuration names no formatted directory, so a boot starts no node yet.
# The nodes of a machine share the package, and a new one restarts the node that is migrated already. So such hosts take turns.
- name: Equip the hosts
  when: flowstone_playbook == 'migrate' and flowstone_plan.is_due and not ansible_check_mode
  throttle: "{{ 1 if flowstone_plan.shares_machines else 0 }}"
  block:
    - name: Install the package
      when: not flowstone_found.is_running
      ansible.builtin.include_tasks: package.yml

    - name: Tune the host
      when: flowstone_found.kafka.runs and flowstone_node.tune
      ansible.builtin.include_tasks: tune.yml

- name: Copy Kafka's keys, and let only one of the two services start
  when: flowstone_playbook == 'migrate' and flowstone_plan.is_due and flowstone_found.kafka.runs and not ansible_check_mode
  flowstone_kafka:
    step: prepare
    unit: "{{ flowstone_node.kafka_unit }}"
    file: "{{ flowstone_node.kafka_config }}"
    changes: "{{ flowstone_node.sealed_config }}"
    defaults: "{{ flowstone_checked_kafka.defaults }}"
