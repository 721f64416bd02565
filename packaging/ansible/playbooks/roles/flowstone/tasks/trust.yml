---
# All nodes trust a new CA before any node gets a certificate from it.
- name: Copy the CA
  when: "'ca.pem' in flowstone_stale"
  ansible.builtin.copy:
    content: "{{ flowstone_texts['ca.pem'] }}"
    dest: /etc/flowstone/ca.pem
    group: flowstone
    mode: "0644"
    # The other nodes would refuse this node.
    validate: "{{ 'openssl verify -no_check_time -partial_chain -CAfile %s -untrusted /etc/flowstone/node.pem /etc/flowstone/node.pem'
      if flowstone_found.is_running else omit }}"
  changed_when: true

- name: Load the CA
  when: flowstone_found.is_running and 'ca.pem' in flowstone_stale
  ansible.builtin.systemd_service:
    name: flowstone
    state: reloaded
