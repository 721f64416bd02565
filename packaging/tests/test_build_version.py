"""A package manager sees each build as newer than the builds before it."""

import os
import subprocess
from itertools import pairwise

from build_version import of_packages, of_programs


def test_builds_between_releases_name_their_commits_and_sort_between_the_releases(tmp_path):
    def git(*words, day="01"):
        env = os.environ | {"GIT_COMMITTER_DATE": f"2027-01-{day}T14:30:00Z"}
        return subprocess.check_output(["git", "-c", "user.name=T", "-c", "user.email=t@example.com", *words], cwd=tmp_path, env=env, text=True)

    def build(declared, day):
        (tmp_path / "Cargo.toml").write_text(f'[workspace.package]\nversion = "{declared}"\n')
        git("commit", "--allow-empty", "-m", day, day=day)
        return of_programs(tmp_path)

    git("init", "-q")
    versions = [build("0.1.0", "01"), build("0.2.0-dev", "05"), build("0.2.0-dev", "06"), build("0.2.0", "07")]
    assert versions[2:] == [f"0.2.0-dev.20270106143000.g{git('rev-parse', 'HEAD~')[:8]}", "0.2.0"]
    for older, newer in pairwise(f"{of_packages(version)}-1" for version in versions):
        assert subprocess.call(["dpkg", "--compare-versions", older, "lt", newer]) == 0
