---
- name: Look at the host
  ansible.builtin.command:
    argv: >-
      {{ ['sh', '-s', flowstone_nodes | map(attribute='host') | join(',') if flowstone_node is defined else ',', flowstone_log_dirs | join(',')]
        + flowstone_disks.items() | map('join', '=') | list }}
    stdin: "{{ lookup('ansible.builtin.file', 'survey.sh') }}"
  register: flowstone_survey
  check_mode: false
  changed_when: false
