---
# All hosts at once. No running node is restarted.
- name: Look before any change
  ansible.builtin.import_tasks: begin.yml

- name: Create the secrets
  ansible.builtin.import_tasks: secrets.yml

- name: Install the package
  when: not flowstone_found.is_installed or (flowstone_uses_apt and not flowstone_found.is_held)
  ansible.builtin.include_tasks: package.yml

- name: Tune the host
  when: flowstone_node.tune and (flowstone_found.is_installed or not ansible_check_mode)
  ansible.builtin.include_tasks: tune.yml

- name: Prepare the disks
  when: flowstone_node.disks | length > 0
  ansible.builtin.include_tasks: disks.yml

- name: Compare the files
  ansible.builtin.import_tasks: compare.yml

- name: Trust the CA
  when: "'ca.pem' in flowstone_wanted.stale"
  ansible.builtin.include_tasks: trust.yml

- name: Copy the password of the nodes
  when: "'users.properties' in flowstone_wanted.stale"
  ansible.builtin.copy:
    content: "{{ flowstone_wanted.texts['users.properties'] }}"
    dest: /etc/flowstone/users.properties
    group: flowstone
    mode: "0640"
  diff: false

- name: Provide the files and directories that the keys name
  when: flowstone_node.files | length > 0 or (flowstone_plan.is_adopted and flowstone_plan.new_dirs | length > 0)
  ansible.builtin.include_tasks: named_files.yml

# With --check, the files that the keys name may be missing.
- name: Check the new configuration
  when:
    - flowstone_wanted.stale_config | length > 0 or flowstone_staged | length > 0
    - not ansible_check_mode or (flowstone_found.is_installed and not flowstone_plan.model and flowstone_staged | length == 0)
  block:
    - name: Let the node's command read the configuration
      flowstone_command:
        words: info -c /dev/stdin
        stdin: "{{ flowstone_wanted.whole }}"
        is_local: true
        staged: "{{ flowstone_staged }}"
      register: flowstone_info
      no_log: true
      failed_when: false

    # With valid keys, the command lists the directories. It then still fails if a directory or the certificate is missing.
    - name: Refuse an invalid configuration
      when: flowstone_info.msg is defined and not (flowstone_info.has_output and (flowstone_plan.new_dirs | length > 0 or not flowstone_found.is_running))
      ansible.builtin.fail:
        msg: "{{ flowstone_info.msg | replace('/dev/stdin', 'server.properties') }}"

- name: Start the nodes that do not run
  when: not flowstone_found.is_running
  ansible.builtin.include_tasks: update.yml

- name: Check the ports of the other nodes
  when: not ansible_check_mode
  flowstone_reach:
    addresses: "{{ flowstone_plan.ports }}"

- name: Wait for the nodes that were started
  when: not flowstone_found.is_running
  ansible.builtin.import_tasks: wait.yml

- name: Add the voters
  when: flowstone_can_ask
  ansible.builtin.import_tasks: voters.yml

# This comes before the restarts, which an unreachable host may prevent.
- name: Apply the users
  when: flowstone_can_ask
  ansible.builtin.import_tasks: users.yml
