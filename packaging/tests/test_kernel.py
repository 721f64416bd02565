"""The oldest kernel that the manual names, Debian's 6.1, in the virtual machine: the tests of the runtime, and power losses."""

import json
import os
import platform
import shutil
import socket
from pathlib import Path

import pytest
from machine import PATIENCE, Machine, image
from quick_build import BUILD

# The build of `make test` lists its test programs there.
BINARIES = BUILD / "test-binaries.json"
FLOWSTONED = Path(os.environ.get("FLOWSTONED") or BUILD / "release/flowstoned")
FAULTS = BUILD / "debug/flowstone-faults"
TOOLS = ("qemu-system-x86_64", "swtpm", "mmdebstrap")
ROUNDS = 3
# It draws two shards. With sixteen, the emulated node can take minutes to start.
SEED = 3

pytestmark = [
    pytest.mark.whole,
    pytest.mark.timeout(8 * PATIENCE),
    pytest.mark.skipif(os.geteuid() != 0 or not all(map(shutil.which, TOOLS)), reason=f"needs root, {', '.join(TOOLS)}"),
    pytest.mark.skipif(platform.machine() != "x86_64", reason="the virtual machine is one for x86-64"),
    pytest.mark.skipif(not BINARIES.exists(), reason="needs the build of `make test`"),
]


def of_runtime():
    return [Path(binary) for binary, crate in json.loads(BINARIES.read_text()).items() if crate.endswith("node/io/runtime")]


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
    files = [*of_runtime(), FAULTS, FLOWSTONED, FLOWSTONED.with_name("flowstone")]
    with Machine(image(BUILD / "tools"), tmp_path_factory.mktemp("machine"), files, port) as machine:
        assert machine.run("uname -r").startswith("6.1.")
        # The tests know the build directory, and keep their files in it.
        machine.run(f"mkfs.ext4 -q /dev/nvme0n1; mkdir -p {BUILD}; mount /dev/nvme0n1 {BUILD}; mkdir -p {BUILD}/tmp; chmod +x *")
        yield machine


def test_the_runtime(machine):
    failures, count = [], 0
    for binary in of_runtime():
        machine.run(f"install -D {binary.name} {binary}")
        names = [line.removesuffix(": test") for line in machine.run(f"{binary} --list --format terse").splitlines()]
        # The simulated runtime does not use the kernel.
        for name in (it for it in names if not it.startswith("sim") and "timing_" not in it):
            output = machine.run(f"FLOWSTONE_SEED=1 PROPTEST_RNG_SEED=1 timeout {PATIENCE // 2} {binary} --exact {name} --nocapture || true")
            count += 1
            if "test result: ok. 1 passed" not in output or ("uring_" in name and "skipped" in output.lower()):
                failures.append(f"{name}:\n{output}")
    assert count > 100
    assert not failures, "\n".join(failures)


@pytest.mark.parametrize("scenario", ["S10-ext4", "S10-xfs"])
def test_a_power_loss(machine, scenario):
    output = machine.run(f"modprobe loop; ./flowstone-faults run {scenario} --rounds {ROUNDS} --seed {SEED} --work {BUILD}/faults")
    print(output)
    assert "   passed in " in output
