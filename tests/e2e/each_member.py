"""Follows the steps that a page shows only for north, although every member performs them."""

import re
from collections.abc import Mapping, Sequence

from tests.helpers.processes.transcript import Transcript
from tests.helpers.repository import ROOT

_REAL_MACHINE = "--host bft.north.example --listen 0.0.0.0"


def blocks_of(section: str) -> list[str]:
    return re.findall(r"^```\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)


def by_each(block: str, members: Sequence[str]) -> str:
    """Repeat north's block for each member."""
    return "".join(block.replace("north", member) for member in members)


def restore_together(page: Transcript, ports: Mapping[str, int]) -> None:
    """Follow "Back up and restore" in consortium.md, with each member's new replica at its port on this machine."""
    section = page.sections_of(ROOT / "docs" / "operating" / "consortium.md")["Back up and restore"]
    for block in blocks_of(section):
        for member, port in ports.items():
            on_this_machine = block.replace(_REAL_MACHINE, page.with_own_ports(f"--base-port {port}"))
            page.run(by_each(on_this_machine, [member]))
