"""Docker can start inside a container with cgroup version 2. A directory stands for the cgroup tree, so no real process is moved."""

import errno
import os
from pathlib import Path

import pytest
from harness.cgroups import allow_containers

CONTAINER = {"cgroup.type": "domain\n", "cgroup.controllers": "cpu memory pids\n", "cgroup.subtree_control": "", "cgroup.procs": "1\n7\n8\n"}
HOST = {name: text for name, text in CONTAINER.items() if name != "cgroup.type"}
VERSION_1 = {}


def fill(tree, files):
    for name, text in files.items():
        (tree / name).write_text(text)


def files_of(tree):
    return {str(path.relative_to(tree)): path.is_file() and path.read_text() for path in tree.rglob("*")}


@pytest.fixture
def container(tmp_path, monkeypatch):
    """A tree that answers writes as the kernel does. Process 7 ends before it is moved, and process 8 starts process 9."""
    fill(tmp_path, CONTAINER)
    procs, write = tmp_path / "cgroup.procs", Path.write_text

    def kernel_write(file, text):
        def refuse(code):
            raise OSError(code, os.strerror(code))

        if file.name == "cgroup.subtree_control":
            return refuse(errno.EBUSY) if procs.read_text() else write(file, text)
        write(procs, procs.read_text().replace(f"{int(text)}\n", "9\n" if text == "8" else ""))
        return refuse(errno.ESRCH) if text == "7" else write(file, f"{file.read_text() if file.exists() else ''}{text}\n")

    monkeypatch.setattr(Path, "write_text", kernel_write)
    return tmp_path


def test_a_containers_processes_leave_its_cgroup_and_the_controllers_are_passed_on(container):
    moved = {"cgroup.procs": "", "cgroup.subtree_control": "+cpu +memory +pids", "flowstone-tests": False, "flowstone-tests/cgroup.procs": "1\n8\n9\n"}
    # Each test file starts a daemon of its own.
    for _ in range(2):
        allow_containers(container)
        assert files_of(container) == CONTAINER | moved


@pytest.mark.parametrize("files", [HOST, VERSION_1], ids=["host", "version-1"])
def test_other_trees_are_left_alone(tmp_path, files):
    fill(tmp_path, files)
    allow_containers(tmp_path)
    assert files_of(tmp_path) == files
