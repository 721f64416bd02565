---
- name: Create the directories of the files
  ansible.builtin.command:
    argv: [install, -d, "{{ item }}"]
    creates: "{{ item }}"
  loop: "{{ (flowstone_node.files | list + flowstone_plan.model_files) | map('dirname') | unique }}"

# A new keystore may need a new password. So a node keeps the files that it has until its turn in update.yml.
- name: Provide flowstone_files
  diff: false
  module_defaults:
    ansible.builtin.copy:
      group: "{{ flowstone_found.group }}"
  block:
    - name: Compare flowstone_files
      check_mode: true
      ansible.builtin.copy:
        src: "{{ item.value }}"
        dest: "{{ item.key }}"
        mode: "0640"
      loop: "{{ flowstone_node.files | dict2items }}"
      register: flowstone_provided

    - name: Copy the files that the host lacks
      ansible.builtin.copy:
        src: "{{ flowstone_node.files[item] }}"
        dest: "{{ item }}"
        mode: "0640"
        force: false
      loop: "{{ flowstone_staged }}"

    - name: Put the new files beside the present ones
      ansible.builtin.copy:
        src: "{{ flowstone_node.files[item] }}"
        dest: "{{ item }}.new"
        mode: "0640"
      loop: "{{ flowstone_staged }}"

- name: Prepare a node of an adopted cluster
  when: flowstone_plan.is_adopted and flowstone_plan.new_dirs | length > 0
  block:
    - name: Read the shared files from another node
      delegate_to: "{{ flowstone_plan.model }}"
      ansible.builtin.slurp:
        src: "{{ item }}"
      loop: "{{ flowstone_plan.model_files }}"
      register: flowstone_shared
      no_log: true

    # A truststore is no text, so the module copy cannot take it as content.
    - name: Copy the shared files
      ansible.builtin.command:
        argv: [sh, -ec, 'umask 027; base64 --decode >"$0.new"; chgrp flowstone "$0.new"; mv "$0.new" "$0"', "{{ item.item }}"]
        stdin: "{{ item.content }}"
        creates: "{{ item.item }}"
      loop: "{{ flowstone_shared.results }}"
      no_log: true

    - name: Copy the password of the metrics
      when: "'secrets.properties' in flowstone_wanted.stale"
      ansible.builtin.copy:
        content: "{{ flowstone_wanted.texts['secrets.properties'] }}"
        dest: /etc/flowstone/secrets.properties
        group: flowstone
        mode: "0640"
      diff: false

    - name: Create the new log directories, and the directory for drop-ins
      ansible.builtin.file:
        path: "{{ item }}"
        state: directory
        owner: "{{ flowstone_found.user if item in flowstone_plan.new_dirs else 'root' }}"
        mode: "0755"
      loop: "{{ flowstone_plan.new_dirs + ['/etc/systemd/system/flowstone.service.d'] }}"

    - name: Let the service use its directories
      ansible.builtin.copy:
        content: "[Service]\n{{ flowstone_plan.sandbox }}"
        dest: /etc/systemd/system/flowstone.service.d/directories.conf
        mode: "0644"
