---
# After the last node of migrate_back. Before 4.3, Kafka refuses each change of a topic that has a config of Flowstone.
- name: Remove the configs that only Flowstone knows
  when: flowstone_found is not unreachable and flowstone_plan.cleans_up and not ansible_check_mode
  block:
    # The last node registers a moment after it is in sync.
    - name: Remove the configs
      flowstone_command:
        words: migration clean-up -c {{ flowstone_found.config_file }} --json
      register: flowstone_cleaned
      until: flowstone_cleaned is not failed
      retries: 10
      delay: 3
      changed_when: flowstone_cleaned.json.changes | default([]) | length > 0

    - name: Show the removed configs
      when: flowstone_cleaned.json.changes | length > 0
      ansible.builtin.debug:
        msg: "{{ flowstone_cleaned.json.changes }}"
