---
- name: Wait until the node is in sync
  flowstone_wait:
    seconds: "{{ flowstone_node.wait_seconds }}"
