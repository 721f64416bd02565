"""Where the tests find the files that they test."""

from pathlib import Path

TESTS = Path(__file__).resolve().parent
PACKAGING = TESTS.parent
MONITORING = PACKAGING / "monitoring"
ROLE = PACKAGING / "ansible/playbooks/roles/flowstone"
REPO = PACKAGING.parent
