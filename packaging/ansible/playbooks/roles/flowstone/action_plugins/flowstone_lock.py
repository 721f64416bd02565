"""Keeps a second run away from a host, with a lease in a file there.

A process on this computer renews the lease while the playbook runs, and releases it when the playbook ends in any way. If that process is
killed too, the lease expires. Only the host's clock counts. A run whose lease another run has taken is ended.
"""

from __future__ import annotations

import getpass
import os
import shlex
import signal
import socket
import time
from contextlib import suppress
from typing import Any, NoReturn

from ansible import constants  # type: ignore[attr-defined]
from ansible.errors import AnsibleConnectionFailure, AnsibleError  # type: ignore[import-not-found]
from ansible.plugins.action import ActionBase  # type: ignore[import-not-found]
from ansible.utils.display import Display  # type: ignore[import-not-found]

RENEW_SECONDS = 5
EXPIRES_SECONDS = 20
POLL_SECONDS = 0.2
TAKEN = 75
OPEN = "file=/run/flowstone-playbook; exec 9>>$file; flock 9; holder=$(cat $file)"
# Takes or renews the lease. Otherwise it prints the time of the last renewal, and the holder.
TAKE = f"""{OPEN}; renewed=$(stat -c %Y $file)
if [ -n "$holder" ] && [ "$holder" != "$me" ] && [ $(($(date +%s) - renewed)) -lt {EXPIRES_SECONDS} ]; then echo "$renewed $holder"; exit {TAKEN}; fi
echo "$me" >$file"""
RELEASE = f'{OPEN}; [ "$holder" != "$me" ] || : >$file'


class ActionModule(ActionBase):  # type: ignore[misc]
    """It has no options, and skips an unreachable host."""

    def run(self, tmp: None = None, task_vars: Any = None) -> dict[str, Any]:  # noqa: ANN401
        """Ansible calls this in a child of the playbook's process."""
        super().run(tmp, task_vars)
        playbook = os.getppid()
        # Each run has a temporary directory of its own.
        self.me = f"{getpass.getuser()}@{socket.gethostname()} ({os.path.basename(constants.DEFAULT_LOCAL_TMP)})"
        try:
            done = first = self.execute(TAKE)
            # Only a renewal shows that the holder still runs.
            while done["rc"] == TAKEN and done["stdout"] == first["stdout"]:
                time.sleep(1)
                done = self.execute(TAKE)
        except AnsibleConnectionFailure:
            return {"skipped": True}
        if done["rc"] == TAKEN:
            return {"failed": True, "msg": f"A playbook of {done['stdout'].strip().partition(' ')[2]} runs on this cluster. Wait for its end."}
        if done["rc"] != 0:
            return {"failed": True, "msg": (done["stdout"] + done["stderr"]).strip()}
        if os.fork() == 0:
            self.hold(playbook)
        return {"changed": False}

    def execute(self, script: str) -> Any:  # noqa: ANN401
        """Runs a script on the host."""
        return self._low_level_execute_command(f"set -e; me={shlex.quote(self.me)}; {script}")

    def hold(self, playbook: int) -> NoReturn:
        """Renews the lease until the playbook has ended."""
        try:
            os.setsid()
            # Whoever reads the playbook's output waits until nobody can write it.
            for descriptor in (0, 1, 2):
                os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
            Display().verbosity = 0
            renewed = time.monotonic()
            while is_running(playbook):
                time.sleep(POLL_SECONDS)
                if time.monotonic() - renewed >= RENEW_SECONDS:
                    self.renew(playbook)
                    renewed = time.monotonic()
            self.execute(RELEASE)
        finally:
            os._exit(0)

    def renew(self, playbook: int) -> None:
        """A host may be unreachable for a while."""
        with suppress(AnsibleError):
            if self.execute(TAKE)["rc"] == TAKEN:
                Display().warning("Another playbook has taken over the cluster while this one was paused. This one ends.")
                time.sleep(1)
                os.kill(playbook, signal.SIGINT)
                os._exit(0)


def is_running(playbook: int) -> bool:
    """A process that has ended still exists until its parent asks for it. But it has removed its temporary directory."""
    try:
        os.kill(playbook, 0)
    except OSError:
        return False
    return os.path.exists(constants.DEFAULT_LOCAL_TMP)
