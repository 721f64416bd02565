---
- name: Look at the host
  flowstone_survey:
    names: "{{ ansible_play_hosts | map('extract', hostvars, ['flowstone_node', 'host']) | select | list }}"
    log_dirs: "{{ flowstone_node.log_dirs }}"
    files: "{{ flowstone_node.files | list }}"
    disks: "{{ flowstone_node.disks }}"
    kafka_unit: "{{ flowstone_node.kafka_unit }}"
    kafka_config: "{{ flowstone_node.kafka_config }}"
    is_going_back: "{{ flowstone_playbook == 'migrate_back' }}"
  register: flowstone_found
