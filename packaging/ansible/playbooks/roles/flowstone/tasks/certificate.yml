---
- name: Copy the certificate
  ansible.builtin.copy:
    content: "{{ flowstone_wanted.texts['node.pem'] }}"
    dest: /etc/flowstone/node.pem
    group: flowstone
    mode: "0640"
  diff: false
  changed_when: true

- name: Wait until the node serves the certificate
  when: flowstone_found.is_running
  ansible.builtin.command:
    argv:
      - sh
      - -ec
      - |
        systemctl reload flowstone
        for _ in $(seq 60); do
          served=$(openssl s_client -connect "$0" </dev/null 2>/dev/null | openssl x509 2>/dev/null || true)
          [ "$served" != "$(openssl x509 -in /etc/flowstone/node.pem)" ] || exit 0
          sleep 0.5
        done
        journalctl -u flowstone --since -1min --output cat | grep TLS: >&2 || true
        echo 'The node serves its old certificate, and may not start again. Correct node.pem, and repeat the playbook.' >&2
        exit 1
      - "{{ flowstone_plan.own_address }}"
  changed_when: true
