---
# What a host of Kafka needs before its switch.
- name: Install the package
  when: not flowstone_found.is_running
  ansible.builtin.include_tasks: package.yml

- name: Tune the host
  when: flowstone_found.kafka.runs and flowstone_node.tune
  ansible.builtin.include_tasks: tune.yml
