---
# The survey's checksums save a task for each file, and tell before a file is written whether the node will restart.
# The result is a text with the names of the files.
- name: Find the files that differ
  ansible.builtin.set_fact:
    flowstone_stale: >-
      {% for file in ['ca.pem', 'node.pem', 'users.properties', 'secrets.properties', 'server.properties'] %}
      {% set text = flowstone_texts[file] if file in flowstone_texts
        else lookup('ansible.builtin.template', 'properties.j2', template_vars={'flowstone_file': file}) %}
      {% if text | hash('sha256') != flowstone_found.sums.get(file) or flowstone_own_secrets ~ '/' ~ file in flowstone_created.stdout_lines %}
      {{ file }}
      {% endif %}
      {% endfor %}
