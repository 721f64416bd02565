---
- name: Install the tools for disks
  when: flowstone_new_disks | length > 0 and not flowstone_found.has_disk_tools
  ansible.builtin.package:
    name: >-
      {{ ['cryptsetup', 'xfsprogs', 'tpm2-tools']
        + (['systemd-cryptsetup'] if flowstone_found.has_apt and flowstone_found.has_split_cryptsetup else []) }}
    update_cache: true

# The key of a replaced disk must not pass for the key of the new disk.
- name: Rename the recovery keys of replaced disks
  delegate_to: localhost
  vars:
    ansible_become: false
    flowstone_key_file: "{{ flowstone_node.secrets_dir }}/{{ flowstone_plan.host }}-{{ item.key }}.recovery-key"
  ansible.builtin.command:
    argv: [mv, "{{ flowstone_key_file }}", "{{ flowstone_key_file }}.{{ now(fmt='%Y%m%dT%H%M%S') }}"]
    removes: "{{ flowstone_key_file }}"
  loop: "{{ flowstone_new_disks }}"

# With --yes, the command refuses a disk that is not empty. /run keeps the key off the host's unencrypted disk.
- name: Encrypt the new disks
  ansible.builtin.command:
    cmd: >-
      flowstone disk prepare {{ item.value | quote }} --name {{ item.key | quote }} --yes {{ '' if flowstone_node.tpm else '--no-tpm' }}
      --recovery-key-file /run/flowstone-{{ item.key | quote }}.key
    creates: /dev/mapper/{{ item.key }}
  loop: "{{ flowstone_new_disks }}"

- name: Hand over the recovery keys
  when: not ansible_check_mode
  vars:
    flowstone_key_names: "{{ flowstone_new_disks | map(attribute='key') | union(flowstone_found.disks.recovery_keys) }}"
  block:
    - name: Read the recovery keys
      ansible.builtin.slurp:
        src: /run/flowstone-{{ item }}.key
      loop: "{{ flowstone_key_names }}"
      register: flowstone_recovery_keys
      no_log: true

    - name: Store the recovery keys in the secrets directory
      delegate_to: localhost
      vars:
        ansible_become: false
      ansible.builtin.copy:
        content: "{{ item.content | b64decode }}"
        dest: "{{ flowstone_node.secrets_dir }}/{{ flowstone_plan.host }}-{{ item.item }}.recovery-key"
        mode: "0600"
        backup: true
      loop: "{{ flowstone_recovery_keys.results }}"
      no_log: true

    - name: Delete the recovery keys from the host
      ansible.builtin.file:
        path: /run/flowstone-{{ item }}.key
        state: absent
      loop: "{{ flowstone_key_names }}"

    # A host that boots before the hand-over has forgotten the key.
    - name: Require a recovery key before a disk gets data
      vars:
        flowstone_key_file: "{{ flowstone_node.secrets_dir }}/{{ flowstone_plan.host }}-{{ item }}.recovery-key"
      ansible.builtin.assert:
        quiet: true
        that: flowstone_key_file is file or '/var/lib/flowstone/' ~ item ~ '/data' in flowstone_found.formatted
        fail_msg: >-
          Put the recovery key of {{ item }} into {{ flowstone_key_file }}.
          If the key is lost, unmount and close the disk, remove it from /etc/fstab and /etc/crypttab, and erase it with `wipefs --all`.
      loop: "{{ flowstone_node.disks | list }}"

- name: Discard deleted data each week
  ansible.builtin.systemd_service:
    name: fstrim.timer
    state: started
    enabled: true
