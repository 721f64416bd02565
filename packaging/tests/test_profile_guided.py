"""Which profile a build uses, and that the build names it. No compiler runs."""

import os

import profile_guided
import pytest


@pytest.fixture
def build(tmp_path, monkeypatch):
    """A build whose commands only leave their files. `trainings` counts the trainings, and `flags` are those of the last compilation."""
    made = profile_guided.Build(tmp_path, {}, is_fips=False)
    made.trainings = 0
    made.work.mkdir()
    program = tmp_path / "flowstoned"
    program.touch()
    os.utime(program, (0, 0))
    made.program = program

    def run(*command, env):
        if "merge" in command:
            made.trainings += 1
            command[command.index("--output") + 1].write_text("counts")

    def compile_programs(_target, flags, **_):
        made.flags = flags
        return [program]

    monkeypatch.setattr(made, "compile", compile_programs)
    monkeypatch.setattr(profile_guided, "run", run)
    monkeypatch.setattr(profile_guided, "llvm_profdata", lambda: "llvm-profdata")
    return made


def test_a_build_trains_only_if_asked_and_says_so(build, capsys):
    folder = build.programs()
    assert (build.trainings, build.flags) == (0, "")
    assert not (folder / profile_guided.PROFILE_NAME).exists()
    assert "without profile-guided optimisation" in capsys.readouterr().out


def test_a_trained_build_has_its_profile_and_the_next_plain_build_has_none(build):
    build.env["TRAIN"] = "1"
    used = build.programs() / profile_guided.PROFILE_NAME
    assert used.read_text() == "counts"
    assert f"-Cprofile-use={used}" in build.flags
    del build.env["TRAIN"]
    build.programs()
    assert not used.exists()
    assert build.flags == ""


def test_only_changed_programs_are_trained_again(build):
    build.env["TRAIN"] = "1"
    build.programs()
    build.programs()
    assert build.trainings == 1
    later = build.profile.stat().st_mtime + 1
    os.utime(build.program, (later, later))
    build.programs()
    assert build.trainings == 2


def test_a_given_profile_needs_no_training(build, tmp_path, capsys):
    given = tmp_path / "given.profdata"
    given.touch()
    build.env |= {"PROFDATA": str(given), "TRAIN": "1"}
    assert build.chosen_profile() == given
    assert build.trainings == 0
    assert f"Using the profile {given}," in capsys.readouterr().out
