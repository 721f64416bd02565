"""The logic of the playbooks, without Ansible. It runs with Python 3.9, which RHEL 9 has.

On the administrator's computer, `inventory` reads the variables, `secrets_dir` the secrets, and `cluster` joins both with what the hosts
have told. `guard` and `migration` then decide whether a playbook may go on, and `files` renders a node's files. None of them changes anything.
On a host, `host` runs commands, and `kafka` switches a node between Apache Kafka and Flowstone. Both sides use `properties`, `node_config` and `grants`.
"""


class RefusalError(Exception):
    """Something that the operator can correct. The text says what, and has no secret."""
