"""Runs a command under a seccomp profile of Docker, as a container runtime does: `python -P seccomp.py PROFILE COMMAND...`."""

import ctypes
import json
import os
import sys
from pathlib import Path

ALLOW, ERRNO = 0x7FFF0000, 0x00050000
COMPARISONS = {"SCMP_CMP_EQ": 4, "SCMP_CMP_MASKED_EQ": 7}


class Argument(ctypes.Structure):
    """`struct scmp_arg_cmp`."""

    _fields_ = (("index", ctypes.c_uint), ("op", ctypes.c_int), ("value", ctypes.c_uint64), ("value_two", ctypes.c_uint64))


def load(path: Path) -> None:
    """Filters the system calls of this process and its children."""
    profile, library = json.loads(path.read_text()), ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    context = ctypes.c_void_p(library.seccomp_init(ERRNO | profile["defaultErrnoRet"]))
    for rule in (it for it in profile["syscalls"] if it["action"] == "SCMP_ACT_ALLOW"):
        arguments = [Argument(it["index"], COMPARISONS[it["op"]], it["value"], it.get("valueTwo", 0)) for it in rule.get("args", [])]
        for name in rule["names"]:
            number = library.seccomp_syscall_resolve_name(name.encode())
            assert number != -1, f"there is no system call {name}"
            assert library.seccomp_rule_add_array(context, ALLOW, number, len(arguments), (Argument * len(arguments))(*arguments)) == 0, name
    assert library.seccomp_load(context) == 0


if __name__ == "__main__":
    load(Path(sys.argv[1]))
    os.execv(sys.argv[2], sys.argv[2:])
