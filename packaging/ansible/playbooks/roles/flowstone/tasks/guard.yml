---
# One controller founds the cluster as its only voter, and all others join. So a new and a replaced node take the same path.
- name: Find out whether the cluster exists
  run_once: true
  vars:
    flowstone_surveys: "{{ groups.flowstone | map('extract', hostvars, ['flowstone_survey', 'stdout']) | map('from_yaml') | list }}"
  ansible.builtin.set_fact:
    flowstone_founder: "{{ '' if flowstone_surveys | selectattr('formatted') | list else flowstone_controllers[0].name }}"

# Nothing is changed on any host unless all hosts pass.
- name: Refuse what would lose data or found a second cluster
  vars:
    flowstone_metas: "{{ flowstone_found.formatted.values() | list }}"
    flowstone_old_dirs: "{{ flowstone_found.formatted | list }}"
    flowstone_empty_dirs: "{{ flowstone_new_dirs | select('in', flowstone_recorded_dirs) | list }}"
    flowstone_lost_voters: "{{ flowstone_controllers | selectattr('name', 'in', flowstone_lost.split(',')) | list }}"
    flowstone_fixed_keys: "{{ flowstone_node_keys | list + ['broker.id', 'controller.quorum.voters', 'log.dir', 'metadata.log.dir'] }}"
    flowstone_refusals:
      - if: "{{ flowstone_metas | rejectattr('cluster', 'eq', flowstone_cluster_id) | list | length > 0 }}"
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
      - if: "{{ flowstone_metas | length > 0 and (flowstone_metas[0].node != flowstone_node.id
          or flowstone_found.roles | sort not in [[], flowstone_node.roles]) }}"
        say: The id and the roles of a node cannot change. Remove the node, delete its data, and add it again.
      - if: "{{ flowstone_old_dirs | reject('in', flowstone_log_dirs) | list | length > 0
          or (flowstone_recorded_dirs or flowstone_old_dirs)[:1] not in [[], flowstone_log_dirs[:1]] }}"
        say: >-
          The node has data in {{ flowstone_old_dirs | join(', ') }}. Keep these directories, and keep the first one first.
          To give up an emptied directory, first delete its meta.properties.
      - if: "{{ flowstone_found.is_running and flowstone_metas | length == 0 }}"
        say: A node runs on the host, with other log directories. Stop it first.
      - if: "{{ flowstone_found.unresolved | length > 0 }}"
        say: "The host cannot resolve {{ flowstone_found.unresolved | join(', ') }}. Give each host a flowstone_host that all nodes and clients reach."
      - if: "{{ flowstone_found.locked | length > 0 }}"
        say: >-
          {{ flowstone_found.locked | join(', ') }} is not mounted. Run `flowstone disk status` on the host.
          If the disk was replaced, remove it from /etc/crypttab and /etc/fstab.
      - if: "{{ flowstone_found.unusable | length > 0 }}"
        say: "{{ flowstone_found.unusable | join(', ') }} is not an empty disk. If nobody needs its data, erase it with `wipefs --all`."
      - if: "{{ flowstone_config | select('in', flowstone_fixed_keys) | list | length > 0 }}"
        say: "flowstone_config cannot have {{ flowstone_config | select('in', flowstone_fixed_keys) | join(', ') }}. Other variables decide that."
    flowstone_reasons: "{{ flowstone_refusals | selectattr('if') | map(attribute='say') | list }}"
  ansible.builtin.assert:
    quiet: true
    that: flowstone_reasons | length == 0
    fail_msg: "{{ flowstone_reasons | join(' ') }}"
