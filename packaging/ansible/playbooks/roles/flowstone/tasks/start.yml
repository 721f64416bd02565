---
- name: Start or restart the service
  when: flowstone_found.is_installed or not ansible_check_mode
  ansible.builtin.systemd_service:
    name: flowstone
    state: "{{ 'restarted' if flowstone_restarts else 'started' }}"
    enabled: "{{ omit if flowstone_upgrades | default(false) else true }}"

- name: Wait until the node is in sync
  when: not ansible_check_mode
  ansible.builtin.command:
    argv:
      - sh
      - -c
      - |
        timeout "$0" sh -c 'until systemctl show --property StatusText flowstone | grep -q "serves clients"; do
          systemctl --quiet is-active flowstone || exit 1
          sleep 0.5
        done' && exit
        journalctl -u flowstone --lines 10 --output cat >&2
        exit 1
      - "{{ flowstone_wait }}"
  changed_when: false
