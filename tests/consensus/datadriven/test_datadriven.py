"""Run the scripts in `tests/consensus/datadriven/*.txt`, which drive a replica and list the expected effects.

Each block consists of commands, a `----` line and the expected output. `BFT_REWRITE=1 pytest
tests/consensus/datadriven` regenerates the output. Review the diff before you commit it.
"""

import os
from pathlib import Path

import pytest

from tests.consensus.datadriven.stage import Stage

_SCRIPTS = sorted(Path(__file__).parent.glob("*.txt"))


def played(text: str) -> str:
    """Run the script, and return it with the actual output in place of the expected output."""
    stage = Stage()
    blocks = []
    for block in text.strip("\n").split("\n\n"):
        head = block.split("\n----")[0]
        commands = [line for line in head.splitlines() if not line.startswith("#")]
        if not commands:
            blocks.append(head)
            continue
        printed = [line for command in commands for line in stage.run(command)]
        blocks.append("\n".join([head, "----", *printed]))
    return "\n\n".join(blocks) + "\n"


@pytest.mark.parametrize("script", _SCRIPTS, ids=lambda path: path.stem)
def test_the_replica_does_what_the_script_says(script):
    text = script.read_text()
    now = played(text)
    if os.environ.get("BFT_REWRITE"):
        script.write_text(now)
    else:
        assert now == text


def test_a_script_with_the_wrong_expected_output_fails():
    script = "replica id=1\n----\nbroadcast nothing\n"
    assert played(script) != script


def test_an_unknown_command_argument_raises_an_error():
    with pytest.raises(ValueError, match="takes no colour"):
        played("replica id=1 colour=red\n----\n")
