---
# All nodes trust a new CA before any node gets a certificate from it.
- name: Require all hosts for a new CA
  when: flowstone_found.is_running and flowstone_plan.unreachable_hosts | length > 0
  ansible.builtin.fail:
    msg: "ca.pem has changed, so all hosts must be reachable. Unreachable: {{ flowstone_plan.unreachable_hosts | join(', ') }}."

- name: Copy the CA
  ansible.builtin.copy:
    content: "{{ flowstone_wanted.texts['ca.pem'] }}"
    dest: /etc/flowstone/ca.pem
    group: flowstone
    mode: "0644"
    # The other nodes would refuse this node.
    validate: "{{ 'openssl verify -no_check_time -partial_chain -CAfile %s -untrusted /etc/flowstone/node.pem /etc/flowstone/node.pem'
      if flowstone_found.is_running else omit }}"
  # The old file may have a private key.
  diff: false
  changed_when: true

- name: Load the CA
  when: flowstone_found.is_running
  ansible.builtin.systemd_service:
    name: flowstone
    state: reloaded
