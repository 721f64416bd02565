---
# As in the package's own restart, an outage that no waiting can avoid is accepted, and upgrade.env may name other credentials.
- name: Wait until the cluster can do without the node
  when: not ansible_check_mode
  ansible.builtin.shell: |
    set -a
    [ ! -r /etc/flowstone/upgrade.env ] || . /etc/flowstone/upgrade.env
    exec flowstone cluster can-stop -c /etc/flowstone/server.properties --allow-unavoidable --wait {{ flowstone_wait | quote }}
  changed_when: false
