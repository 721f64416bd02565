---
# The types of the variables. defaults/main.yml describes them. action_plugins/flowstone_decide.py converts each value to its type.
argument_specs:
  main:
    short_description: The variables of the inventory
    options:
      flowstone_node_id: {type: int}
      flowstone_package: {type: str}
      flowstone_secrets_dir: {type: str}
      flowstone_host: {type: str}
      flowstone_roles: {type: list, elements: str}
      flowstone_rack: {type: raw}
      flowstone_listeners:
        type: list
        elements: dict
        options:
          name: {type: str, required: true}
          port: {type: int, required: true}
          host: {type: str}
          protocol: {type: str, default: SASL_SSL, choices: [SASL_SSL, SASL_PLAINTEXT, SSL, PLAINTEXT]}
      flowstone_disks: {type: dict}
      flowstone_tpm: {type: bool}
      flowstone_log_dirs: {type: list, elements: str}
      flowstone_tune: {type: bool}
      flowstone_schema_registry: {type: bool}
      flowstone_config: {type: dict}
      flowstone_host_config: {type: dict}
      flowstone_files: {type: dict}
      flowstone_users: {type: dict}
      flowstone_node_user: {type: str}
      flowstone_kafka_unit: {type: str}
      flowstone_kafka_config: {type: str}
      flowstone_instance: {type: str}
      flowstone_metrics_password: {type: str}
      flowstone_wait: {type: str}
      flowstone_renew_days: {type: int}
      flowstone_confirm: {type: bool}
      flowstone_lost: {type: list, elements: str}
      flowstone_remove: {type: str}
      flowstone_only: {type: list, elements: str}
