"""Which profile a build uses, and that the build names it. No compiler runs."""

import profile_guided
import pytest


@pytest.fixture
def build(tmp_path, monkeypatch):
    """A build whose commands only leave their files. `trainings` counts the trainings."""
    made = profile_guided.Build(tmp_path, {}, is_fips=False)
    made.trainings = 0
    made.work.mkdir()
    program = tmp_path / "flowstoned"
    program.touch()

    def run(*command, env):
        if "merge" in command:
            made.trainings += 1
            made.profile.write_text("counts")

    monkeypatch.setattr(made, "compile", lambda *_, **__: program.touch() or [program])
    monkeypatch.setattr(profile_guided, "run", run)
    monkeypatch.setattr(profile_guided, "llvm_profdata", lambda: "llvm-profdata")
    return made


def test_the_packages_keep_their_profile_and_name_it(build, capsys):
    build.chosen_profile(needs_training=False)
    capsys.readouterr()
    assert build.chosen_profile(needs_training=False) == build.profile
    assert build.trainings == 1
    assert f"Using the profile {build.profile}, trained on " in capsys.readouterr().out


def test_another_compiler_or_dependency_needs_a_new_training(build, monkeypatch):
    build.chosen_profile(needs_training=False)
    monkeypatch.setattr(profile_guided, "basis", lambda: "another")
    build.chosen_profile(needs_training=False)
    assert build.trainings == 2


def test_a_benchmark_trains_changed_programs_again(build):
    build.chosen_profile(needs_training=False)
    build.chosen_profile(needs_training=True)
    assert build.trainings == 2


def test_a_given_profile_needs_no_training(build, tmp_path, capsys):
    given = tmp_path / "given.profdata"
    given.touch()
    build.env["PROFDATA"] = str(given)
    assert build.chosen_profile(needs_training=True) == given
    assert build.trainings == 0
    assert f"Using the profile {given}," in capsys.readouterr().out
