---
- name: Fail for an unreachable host
  when: flowstone_found is unreachable and not (flowstone_playbook == 'remove_node' and inventory_hostname == flowstone_node.remove)
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }} is unreachable, and keeps its old {{ 'certificate' if flowstone_playbook == 'renew_certificates' else 'state' }}.
      The other hosts are done. Repeat the playbook when the host is back.
