"""`flowstone cluster roll` for nodes that are children of this process."""

import subprocess
from collections.abc import Callable

from harness.broker import Broker
from harness.command import Command

# The command asks this process for the restart, and waits for the answer.
EXEC = "echo restart {id}; read status; exit $status"


def restart(node: Broker) -> int:
    """As `systemctl restart` of a simple service: it does not wait until the node serves. Returns the exit status."""
    node.close()
    node.launch()
    return 0


def roll(command: Command, act: Callable[[int], int], options: str = "", tell: Callable[[str], object] = print) -> tuple[int, list[int], str]:
    """`act` stands for the operator's command. Returns the exit status, the nodes for which `act` was called, and the output."""
    words = [*command.words, "cluster", "roll", "--exec", EXEC, *options.split()]
    order, output = [], ""
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            for line in process.stdout or []:
                if line.startswith("restart "):
                    order.append(int(line.split()[1]))
                    print(act(order[-1]), file=process.stdin, flush=True)
                else:
                    output += line
                    tell(line.rstrip())
            return process.wait(), order, output
        finally:
            process.kill()
