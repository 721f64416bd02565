---
# All hosts at once. No running node is restarted.
- name: Read the inventory
  ansible.builtin.import_tasks: inventory.yml

- name: Survey the hosts
  ansible.builtin.import_tasks: survey.yml

- name: Guard the data
  ansible.builtin.import_tasks: guard.yml

- name: Create the secrets
  vars:
    flowstone_secrets_options: "{{ flowstone_users | map('quote') | map('regex_replace', '^', '--user ') | join(' ') }}"
  ansible.builtin.import_tasks: secrets.yml

- name: Install the package
  ansible.builtin.import_tasks: package.yml

- name: Tune the host
  when: flowstone_tune and (flowstone_found.is_installed or not ansible_check_mode)
  ansible.builtin.import_tasks: tune.yml

- name: Prepare the disks
  when: flowstone_disks | length > 0
  ansible.builtin.import_tasks: disks.yml

- name: Compare the files
  ansible.builtin.import_tasks: compare.yml

- name: Trust the CA
  ansible.builtin.import_tasks: trust.yml

- name: Copy the password of the nodes
  when: "'users.properties' in flowstone_stale"
  ansible.builtin.copy:
    content: "{{ flowstone_texts['users.properties'] }}"
    dest: /etc/flowstone/users.properties
    group: flowstone
    mode: "0640"
  diff: false

- name: Check the new configuration
  when: flowstone_config_is_stale and (flowstone_found.is_installed or not ansible_check_mode)
  block:
    - name: Let the node's command read the configuration
      ansible.builtin.command:
        cmd: flowstone info --json -c /dev/stdin
        stdin: "{{ lookup('ansible.builtin.template', 'properties.j2', template_vars={'flowstone_file': 'whole'}) }}"
      register: flowstone_info
      no_log: true
      check_mode: false
      changed_when: false
      failed_when: false

    # With valid keys, the command lists the directories. It then still fails if a directory or the certificate is missing.
    - name: Refuse an invalid configuration
      ansible.builtin.assert:
        quiet: true
        that: flowstone_info.rc == 0 or flowstone_info.stdout | length > 0 and (flowstone_new_dirs | length > 0 or not flowstone_found.is_running)
        fail_msg: "{{ flowstone_info.stderr | default('') | replace('/dev/stdin', 'server.properties') }}"

- name: Start the nodes that do not run
  when: not flowstone_found.is_running
  block:
    - name: Install the certificate
      ansible.builtin.import_tasks: certificate.yml

    - name: Configure the node
      ansible.builtin.import_tasks: configuration.yml

    - name: Start the node
      vars:
        flowstone_restarts: "{{ flowstone_config_is_stale or flowstone_found.is_outdated }}"
      ansible.builtin.import_tasks: start.yml

- name: Add the voters
  when: hostvars[flowstone_broker].flowstone_survey.stdout is search('is_running..true') or not ansible_check_mode
  ansible.builtin.import_tasks: voters.yml
