---
# One controller founds the cluster as its only voter, and all others join. So a new and a replaced node take the same path.
- name: Find out whether the cluster exists
  run_once: true
  vars:
    flowstone_surveys: "{{ groups.flowstone | map('extract', hostvars, ['flowstone_survey', 'stdout']) | map('from_yaml') | list }}"
  ansible.builtin.set_fact:
    flowstone_founder: "{{ '' if flowstone_surveys | selectattr('formatted') | list else flowstone_controllers[0].name }}"
    flowstone_running: "{{ groups.flowstone | zip(flowstone_surveys) | selectattr('1.is_running') | map('first') | list }}"

# A cluster that does not answer must not prevent its own repair.
- name: Ask the cluster for its nodes and users
  run_once: true
  vars:
    flowstone_asked: "{{ flowstone_brokers | map(attribute='name') | select('in', flowstone_running) | list }}"
  delegate_to: "{{ flowstone_asked | first | default(inventory_hostname) }}"
  ansible.builtin.command: flowstone {{ item }} --json
  loop: "{{ ['cluster quorum', 'cluster brokers', 'users list'] if flowstone_asked else [] }}"
  register: flowstone_answers
  check_mode: false
  changed_when: false
  failed_when: false

# Nothing is changed on any host unless all hosts pass.
- name: Refuse what would lose data or found a second cluster
  vars:
    flowstone_said: "{{ dict(flowstone_answers.results | default([]) | selectattr('rc', 'eq', 0) | map(attribute='item')
      | zip(flowstone_answers.results | default([]) | selectattr('rc', 'eq', 0) | map(attribute='stdout') | map('from_json'))) }}"
    flowstone_unlisted: >-
      {{ (flowstone_said.get('cluster quorum', {}).get('replicas', []) | rejectattr('role', 'eq', 'observer') | map(attribute='node') | list
        + flowstone_said.get('cluster brokers', []) | map(attribute='broker') | list)
        | unique | reject('in', flowstone_nodes | map(attribute='id') | map('int') | list) | list }}
    flowstone_lost_passwords: >-
      {{ flowstone_said.get('users list', []) | map(attribute='user') | unique | select('in', flowstone_client_users)
        | map('regex_replace', '^(.+)$', flowstone_secrets ~ '/clients/\1.password') | reject('file') | list }}
    flowstone_old_dirs: "{{ flowstone_found.formatted | list }}"
    flowstone_empty_dirs: "{{ flowstone_new_dirs | select('in', flowstone_recorded_dirs) | list }}"
    flowstone_lost_voters: "{{ flowstone_controllers | selectattr('name', 'in', flowstone_lost.split(',')) | list }}"
    flowstone_fixed_keys: "{{ flowstone_node_keys | list + ['broker.id', 'controller.quorum.voters', 'log.dir', 'metadata.log.dir'] }}"
    flowstone_refusals:
      - if: "{{ flowstone_is_foreign }}"
        say: >-
          The host has data of a cluster whose id is not in {{ flowstone_secrets }}/cluster-id.
          Correct flowstone_secrets_dir, or restore that directory.
      - if: "{{ flowstone_founder != '' and flowstone_secrets is directory
          and query('ansible.builtin.fileglob', flowstone_secrets ~ '/*.formatted') | length > 0 }}"
        say: The cluster of {{ flowstone_secrets }} was founded before, but no host has its data. A new cluster needs a new flowstone_secrets_dir.
      - if: "{{ flowstone_empty_dirs | length > 0 and inventory_hostname not in flowstone_lost.split(',') }}"
        say: >-
          {{ flowstone_empty_dirs | join(', ') }} had data, and is empty. Mount the disk.
          If its data is lost, repeat this with -e flowstone_lost={{ inventory_hostname }}.
      - if: "{{ 2 * flowstone_lost_voters | length >= flowstone_controllers | length }}"
        say: The quorum is lost with these controllers. Recover the metadata first, as repair.md in the manual describes.
      - if: "{{ flowstone_is_renamed or flowstone_metas | length > 0 and (flowstone_metas[0].node != flowstone_node.id
          or flowstone_found.roles | sort not in [[], flowstone_node.roles]) }}"
        say: The id, the roles and the flowstone_host of a node cannot change. Remove the node, delete its data, and add it again.
      - if: "{{ flowstone_unlisted | length > 0 }}"
        say: >-
          The inventory lacks node {{ flowstone_unlisted | join(', ') }} of the cluster. Put it back, and run remove_node.
          To replace a dead host, give the new host that id, and run install with -e flowstone_lost=NEW_HOST.
      - if: "{{ not flowstone_is_foreign and flowstone_lost_passwords | length > 0 }}"
        say: The cluster has the user of {{ flowstone_lost_passwords | join(', ') }}, but that file is missing. Write the user's password into it.
      - if: "{{ not flowstone_is_foreign and flowstone_metas | length > 0
          and flowstone_found.login not in [''] + flowstone_logins | map('hash', 'sha256') | list }}"
        say: The node logs in with a password that is not in {{ flowstone_secrets }}/users.properties. Restore it, and see authentication.md in the manual.
      - if: "{{ flowstone_node_user not in flowstone_node_users
          or flowstone_found.is_running and 'User:' ~ flowstone_node_user not in flowstone_found.super_users.split(';') }}"
        say: Add {{ flowstone_node_user }} to {{ flowstone_secrets }}/users.properties, and run configure, before you change flowstone_node_user.
      - if: "{{ flowstone_old_dirs | reject('in', flowstone_log_dirs) | list | length > 0
          or (flowstone_recorded_dirs or flowstone_old_dirs)[:1] not in [[], flowstone_log_dirs[:1]] }}"
        say: >-
          The node has data in {{ flowstone_old_dirs | join(', ') }}. Keep these directories, and keep the first one first.
          To give up an emptied directory, first delete its meta.properties.
      - if: "{{ flowstone_found.is_running and flowstone_log_dirs[0] in flowstone_new_dirs }}"
        say: A node runs on the host, and {{ flowstone_log_dirs[0] }} does not have its metadata. Stop the node first.
      - if: "{{ flowstone_found.unresolved | length > 0 }}"
        say: "The host cannot resolve {{ flowstone_found.unresolved | join(', ') }}. Give each host a flowstone_host that all nodes and clients reach."
      - if: "{{ flowstone_found.locked | length > 0 }}"
        say: >-
          {{ flowstone_found.locked | join(', ') }} is not mounted. Run `flowstone disk status` on the host.
          If the disk was replaced, remove it from /etc/crypttab and /etc/fstab.
      - if: "{{ flowstone_found.missing | length > 0 }}"
        say: "The host has no disk {{ flowstone_found.missing | join(', ') }}. Correct flowstone_disks."
      - if: "{{ flowstone_found.encrypted | length > 0 }}"
        say: >-
          {{ flowstone_found.encrypted | join(', ') }} is encrypted, and may have the node's data. To attach it again, install the package,
          copy the disk's lines in /etc/crypttab and /etc/fstab from another host, and correct their UUIDs.
          Then run `flowstone disk reenroll NAME` and `chown -R flowstone: /var/lib/flowstone`.
      - if: "{{ flowstone_found.unusable | length > 0 }}"
        say: "{{ flowstone_found.unusable | join(', ') }} is not an empty disk. If nobody needs its data, erase it with `wipefs --all`."
      - if: "{{ flowstone_config | select('in', flowstone_fixed_keys) | list | length > 0 }}"
        say: "flowstone_config cannot have {{ flowstone_config | select('in', flowstone_fixed_keys) | join(', ') }}. Other variables decide that."
    flowstone_reasons: "{{ flowstone_refusals | selectattr('if') | map(attribute='say') | list }}"
  ansible.builtin.assert:
    quiet: true
    that: flowstone_reasons | length == 0
    fail_msg: "{{ flowstone_reasons | join(' ') }}"
