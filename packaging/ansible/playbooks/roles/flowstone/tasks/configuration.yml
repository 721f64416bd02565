---
- name: Write the configuration
  ansible.builtin.copy:
    content: "{{ flowstone_wanted.texts[item] }}"
    dest: /etc/flowstone/{{ item }}
    group: flowstone
    mode: "0640"
  # A file that these playbooks have not rendered may contain passwords.
  diff: "{{ ansible_diff_mode and item == 'server.properties' and flowstone_found.is_rendered }}"
  loop: "{{ flowstone_wanted.stale_config }}"
  loop_control:
    label: "{{ item }} {{ flowstone_wanted.changed_keys | join(', ') }}"

# The founder comes first: once any host has data, no later run founds the cluster.
- name: Found the cluster
  when: flowstone_plan.founder == inventory_hostname
  ansible.builtin.command:
    cmd: flowstone format -c /etc/flowstone/server.properties -t '{{ flowstone_wanted.cluster_id }}' --standalone --scram-users /etc/flowstone/users.properties
    creates: "{{ flowstone_plan.dirs[0] }}/meta.properties"

- name: Format the new log directories
  when: flowstone_plan.founder != inventory_hostname and flowstone_plan.new_dirs | length > 0
  flowstone_command:
    words: format -c /etc/flowstone/server.properties -t '{{ flowstone_wanted.cluster_id }}' --ignore-formatted --no-initial-controllers
    is_local: true
    is_skipped: "{{ ansible_check_mode }}"
  changed_when: true

- name: Record the formatted directories
  when: not flowstone_plan.is_recorded
  delegate_to: localhost
  vars:
    ansible_become: false
  ansible.builtin.copy:
    content: "{{ flowstone_plan.dirs | join(',') }}"
    dest: "{{ flowstone_record }}"
    mode: "0600"
