"""Waits until the node of this host is in sync. Fails at once, with the node's log, if its process ends."""

from ansible.module_utils.flowstone import host, module  # type: ignore[import-not-found]

if __name__ == "__main__":
    module.main({"seconds": {"type": "float", "required": True}}, lambda asked: host.wait_until_in_sync(asked["seconds"]) or {}, has_check_mode=False)
