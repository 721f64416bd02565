"""Tells the state of a host, and changes nothing."""

from ansible.module_utils.flowstone import module, survey  # type: ignore[import-not-found]

OPTIONS = {
    "names": {"type": "list", "elements": "str", "default": []},
    "log_dirs": {"type": "list", "elements": "str", "default": []},
    "files": {"type": "list", "elements": "str", "default": []},
    "disks": {"type": "dict", "default": {}},
    "kafka_unit": {"default": ""},
    "kafka_config": {"default": ""},
    "is_going_back": {"type": "bool", "default": False},
}

if __name__ == "__main__":
    module.main(OPTIONS, survey.survey)
