---
# The check needs the command `flowstone` of flowstone_package. So it unpacks that into a directory, and removes that again.
- name: Check the node without an installation
  check_mode: false
  diff: false
  vars:
    flowstone_unpacked: /var/cache/flowstone-check{{ flowstone_node.instance }}
  block:
    - name: Empty the directory for the check
      ansible.builtin.file:
        path: "{{ flowstone_unpacked }}"
        state: "{{ item }}"
        mode: "0700"
      loop: [absent, directory]
      changed_when: false

    - name: Copy the package for the check
      when: flowstone_node.package_is_file
      ansible.builtin.copy:
        src: "{{ flowstone_node.package }}"
        dest: "{{ flowstone_unpacked }}/"
        mode: "0600"
      changed_when: false

    - name: Find what would stop working
      flowstone_kafka:
        step: check
        unit: "{{ flowstone_node.kafka_unit }}"
        file: "{{ flowstone_node.kafka_config }}"
        changes: "{{ flowstone_node.sealed_config }}"
        package: "{{ flowstone_node.package }}"
        directory: "{{ flowstone_unpacked }}"
      register: flowstone_checked_kafka
  always:
    - name: Remove the directory for the check
      ansible.builtin.file:
        path: "{{ flowstone_unpacked }}"
        state: absent
      changed_when: false
