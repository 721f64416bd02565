---
# The tasks read these results, and not the inventory:
#   flowstone_node     the host's variables, with their types and without their prefix (module_utils/flowstone/inventory.py)
#   flowstone_found    the state of the host (survey.py)
#   flowstone_plan     what follows from both for the cluster and the node (guard.py, or migration.py)
#   flowstone_wanted   the node's files, and which of them differ (files.py)

flowstone_dry_run: "{{ '--dry-run' if ansible_check_mode else '' }}"
flowstone_uses_apt: "{{ flowstone_found.has_apt and flowstone_node.package is not search('[.]rpm$') }}"
flowstone_new_disks: "{{ flowstone_node.disks | dict2items | rejectattr('key', 'in', flowstone_found.disks.mounted) | list }}"
# The paths of flowstone_files that change. PATH.new has the new content until the node's turn.
flowstone_staged: "{{ (flowstone_provided | default({})).get('results', []) | select('changed') | map(attribute='item.key') | list }}"
# With --check, a new cluster does not run.
flowstone_can_ask: "{{ flowstone_plan.broker_runs or not ansible_check_mode }}"
flowstone_record: "{{ flowstone_node.secrets_dir }}/node-{{ flowstone_plan.removed_id or flowstone_plan.id }}.formatted"
