"""What all modules in library/ share."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Mapping
from typing import Any

from ansible.module_utils.basic import AnsibleModule  # type: ignore[import-not-found]

from . import RefusalError

# Ansible would hide each part of a secret dictionary wherever it occurs in a result. So a module gets it as one text, in Base64.
SEALED = {"type": "str", "no_log": True, "default": ""}


def main(options: Mapping[str, Mapping[str, Any]], work: Callable[[dict[str, Any]], Mapping[str, Any]], has_check_mode: bool = True) -> None:
    """Runs `work` with the task's options, and reports its result or its refusal."""
    module = AnsibleModule(argument_spec=options, supports_check_mode=has_check_mode)
    sealed = {name: json.loads(base64.b64decode(module.params[name]) or "{}") for name, option in options.items() if option is SEALED}
    try:
        result = work(module.params | sealed)
    except (RefusalError, OSError) as error:
        module.fail_json(msg=str(error))
    else:
        module.exit_json(**result)
