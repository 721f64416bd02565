---
- name: Complete the cluster
  when: inventory_hostname == flowstone_broker and (flowstone_found.is_running or not ansible_check_mode)
  check_mode: false
  block:
    - name: Wait until the cluster is healthy
      when: not ansible_check_mode
      ansible.builtin.command: flowstone cluster health --wait {{ flowstone_wait | quote }}
      changed_when: false

    - name: List the users
      ansible.builtin.command: flowstone users list --json
      register: flowstone_listed
      changed_when: false

    - name: Create the new users
      vars:
        flowstone_password: "{{ flowstone_secrets }}/clients/{{ item }}.password"
        flowstone_login: "{{ dict(flowstone_logins | map('split', '=', 1)).get(item) }}"
      ansible.builtin.command:
        cmd: flowstone users set {{ item | quote }} {{ flowstone_dry_run }}
        stdin: "{{ 'any' if ansible_check_mode else flowstone_login or lookup('ansible.builtin.file', flowstone_password) }}"
      loop: "{{ (flowstone_node_users + flowstone_client_users)
        | reject('in', flowstone_listed.stdout | default('[]') | from_json | map(attribute='user') | list) | list }}"
      no_log: true
      changed_when: true

    - name: Add the ACLs
      ansible.builtin.command: flowstone acls add --principal User:{{ item.0.key | quote }} {{ item.1 }} --json {{ flowstone_dry_run }}
      loop: "{{ flowstone_users | dict2items | subelements('value') }}"
      loop_control:
        label: "{{ item.0.key }}: {{ item.1 }}"
      register: flowstone_acls
      changed_when: flowstone_acls.rc == 0 and (flowstone_acls.stdout | from_json).changes | length > 0

    # After the cluster's first start, this key of server.properties has no effect.
    - name: Apply min.insync.replicas
      vars:
        flowstone_minimum: >-
          {{ lookup('ansible.builtin.template', 'properties.j2', template_vars={'flowstone_file': 'server.properties'})
            | regex_findall('(?m)^min[.]insync[.]replicas=(.+)') | first | default(1) }}
      block:
        - name: Read the cluster's min.insync.replicas
          ansible.builtin.command: flowstone configs describe --brokers min.insync.replicas --json
          register: flowstone_described
          changed_when: false

        - name: Set the cluster's min.insync.replicas
          when: flowstone_minimum | string not in flowstone_described.stdout | from_json | map(attribute='value') | map('string')
          ansible.builtin.command: >-
            flowstone configs set --brokers min.insync.replicas={{ flowstone_minimum | int }} {{ '--validate-only' if ansible_check_mode else '' }}
          changed_when: true
