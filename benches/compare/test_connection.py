"""The options and the memory of a run on hosts. test_hosts.py has the run itself."""

import places  # noqa: F401 (makes tools/testing/clients/harness importable)

# isort: split
import pytest
import resume
from connection import Login


def test_a_host_may_have_a_user_and_an_address():
    assert Login.parse(" ops@n1.example.com=10.0.0.1") == Login("ops@n1.example.com", "10.0.0.1")
    assert (Login.parse("ops@2001:db8::1").name, Login.parse("a").address) == ("2001:db8::1", None)
    assert Login.parse("a").command("ssh -F 'my config'")[:3] == ["ssh", "-F", "my config"]


@pytest.mark.parametrize("text", ["", "-oProxyCommand=x", "a b", "a=", "../a", "a;b", "@a", "a=b\nlisteners=x"])
def test_other_text_is_no_host(text):
    with pytest.raises(ValueError, match="is not"):
        Login.parse(text)


def test_only_an_unfinished_run_with_the_same_key_is_continued(tmp_path):
    def parts(key, may_continue=True):
        return resume.Parts(tmp_path, key, may_continue=may_continue)

    first = parts("same")
    assert first.get("part", lambda: (1, 2)) == [1, 2]
    assert parts("other").done == {}
    second = parts("same")
    assert (second.folder, second.get("part", pytest.fail)) == (first.folder, [1, 2])
    second.finish()
    assert parts("same").done == {}
    first.get("next", lambda: 3)
    assert parts("same", may_continue=False).done == parts("same").done == {}


def test_another_program_makes_another_key(tmp_path):
    program = tmp_path / "flowstoned"
    keys = set()
    for content, options in (b"a", {"tls": False}), (b"b", {"tls": False}), (b"b", {"tls": True}):
        program.write_bytes(content)
        keys.add(resume.fingerprint(options, [program]))
    assert len(keys) == 3
