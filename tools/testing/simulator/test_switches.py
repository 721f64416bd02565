import subprocess

import pytest
from mutants import MUTANTS, REPO
from switches import VARIABLE, MutantError, with_switches

PROGRAM = """#![no_std]
extern crate std as host;

const ROWS: &[u32] = &[
    1, // One;
    2,
];
const COUNT: [usize; 1] = {
    let count = ROWS.len();
    [count]
};

struct Quorum(u32);

impl Quorum {
    pub const fn majority(&self, _: [u8; 0]) -> u32 {
        if self.0 == 0 {
            return 0;
        }
        self.0 / 2 + 1
    }

    const fn needed(&self) -> u32 {
        self.majority([])
    }
}

fn doubled() -> impl Iterator<Item = u32> {
    (0..3).map(|it| it * 2)
}

fn main() {
    host::print!("{} {} {}", COUNT[0], Quorum(4).needed(), doubled().count());
}
"""
FILE = "crate/src/lib.rs"


def switched(folder, *mutants):
    (folder / FILE).parent.mkdir(parents=True)
    (folder / FILE).write_text(PROGRAM)
    entries = [{"name": "it", "file": FILE, "edits": [{"find": find, "replace": new} for find, new in edits.items()]} for edits in mutants]
    return with_switches(entries, folder)[FILE]


def test_one_program_has_each_mutant_and_the_original(tmp_path):
    text = switched(tmp_path, {"    2,\n": ""}, {" + 1": ""}, {"== 0": "== 4", "return 0": "return 9"}, {"0..3": "0..if IS_MUTANT { 1 } else { 3 }"})
    subprocess.run(["rustc", "--edition=2024", "-o", tmp_path / "program", "-"], input=text, text=True, check=True)
    printed = [subprocess.check_output([tmp_path / "program"], env={VARIABLE: str(number)}, text=True) for number in range(5)]
    assert printed == ["2 3 3", "1 3 3", "2 2 3", "2 9 3", "2 3 1"]


@pytest.mark.parametrize(("find", "error"), [("gone", "0 times"), ("self.0", "2 times"), ("it * 2", "IS_MUTANT"), ("Quorum(u32)", "IS_MUTANT")])
def test_a_mutant_that_cannot_be_switched_is_refused(tmp_path, find, error):
    with pytest.raises(MutantError, match=error):
        switched(tmp_path, {find: ""})


def test_the_mutants_follow_the_code():
    assert len({mutant["name"] for mutant in MUTANTS}) == len(MUTANTS)
    assert with_switches(MUTANTS, REPO)
