---
- name: Write the configuration
  vars:
    flowstone_file: "{{ item }}"
  ansible.builtin.template:
    src: properties.j2
    dest: /etc/flowstone/{{ item }}
    group: flowstone
    mode: "0640"
  # A file that these playbooks have not written may contain passwords.
  diff: "{{ ansible_diff_mode and item == 'server.properties' and 'secrets.properties' in flowstone_found.sums }}"
  loop: "{{ ['secrets.properties', 'server.properties'] | select('in', flowstone_stale) | list }}"

# The founder comes first: once any host has data, no later run founds the cluster.
- name: Found the cluster
  when: flowstone_founder == inventory_hostname
  ansible.builtin.command:
    cmd: flowstone format -c /etc/flowstone/server.properties -t '{{ flowstone_cluster_id }}' --standalone --scram-users /etc/flowstone/users.properties
    creates: "{{ flowstone_log_dirs[0] }}/meta.properties"

- name: Format the new log directories
  when: flowstone_founder != inventory_hostname and flowstone_new_dirs | length > 0
  ansible.builtin.command:
    cmd: flowstone format -c /etc/flowstone/server.properties -t '{{ flowstone_cluster_id }}' --ignore-formatted --no-initial-controllers
    creates: "{{ flowstone_new_dirs[0] }}/meta.properties"

- name: Record the formatted directories
  when: flowstone_recorded_dirs != flowstone_log_dirs
  delegate_to: localhost
  vars:
    ansible_become: false
  ansible.builtin.copy:
    content: "{{ flowstone_log_dirs | join(',') }}"
    dest: "{{ flowstone_record }}"
    mode: "0600"
