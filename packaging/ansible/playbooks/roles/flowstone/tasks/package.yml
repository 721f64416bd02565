---
# `upgrade` replaces an installed package. Its own script then restarts the node if can-stop passes.
# `migrate` replaces it while Flowstone does not run, because a new package may mend a node that did not come up.
- name: Install the package
  when: flowstone_playbook in ['upgrade', 'migrate'] or not flowstone_found.is_installed
  vars:
    flowstone_copy: /var/cache/flowstone.{{ 'deb' if flowstone_uses_apt else 'rpm' }}
    flowstone_state: "{{ 'present' if flowstone_node.package is search('[0-9]') or flowstone_node.package_is_file else 'latest' }}"
  block:
    - name: Copy the package
      when: flowstone_node.package_is_file
      ansible.builtin.copy:
        src: "{{ flowstone_node.package }}"
        dest: "{{ flowstone_copy }}"
        mode: "0644"
      diff: false
      register: flowstone_copied

    - name: Install the deb
      when: flowstone_uses_apt and not (ansible_check_mode and flowstone_copied is changed)
      ansible.builtin.apt:
        deb: "{{ flowstone_copy if flowstone_node.package_is_file else omit }}"
        name: "{{ omit if flowstone_node.package_is_file else flowstone_node.package }}"
        state: "{{ flowstone_state }}"
        # Unless this is false, the module updates the lists before it installs a missing python3-apt.
        update_cache: "{{ omit if flowstone_node.package_is_file else true }}"
        allow_change_held_packages: true
      register: flowstone_deb

    - name: Install the rpm
      when: not flowstone_uses_apt and not (ansible_check_mode and flowstone_copied is changed)
      ansible.builtin.dnf:
        name: "{{ flowstone_copy if flowstone_node.package_is_file else flowstone_node.package }}"
        state: "{{ flowstone_state }}"
        # The files of a release are not signed.
        disable_gpg_check: "{{ flowstone_node.package_is_file }}"
        allowerasing: true

# Unattended upgrades could restart two nodes at once.
- name: Hold the deb
  when:
    - flowstone_uses_apt and (flowstone_deb is changed or not flowstone_found.is_held)
    - flowstone_found.is_installed or not ansible_check_mode
  ansible.builtin.dpkg_selections:
    name: "{{ 'flowstone-fips' if (flowstone_found.is_fips if flowstone_found.is_installed else flowstone_node.package_is_fips) else 'flowstone' }}"
    selection: hold
