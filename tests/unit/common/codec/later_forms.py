"""Two message types that exist only in tests, as if wire version 15 had added them."""

from enum import IntEnum
from typing import Annotated, Any, cast

import pytest
from msgspec import Struct
from msgspec.structs import astuple

from bft.common.codec import Examine, MessageType, bodies, frames, statements, versions
from bft.common.codec.flat import DECLARATIONS, Channel, Declaration, at_most
from bft.common.codec.shapes import DIGEST, NATURAL, Shape, array
from bft.common.codec.versions import INTRODUCED_IN


class LaterType(IntEnum):
    EXAMINE_TENANT = 250
    SHORT_NEW_VIEW = 251


class ExamineTenant(Examine, frozen=True):
    """A flat message with an additional field."""

    tenant: Annotated[str, at_most(64)]


class ShortNewView(Struct, frozen=True):
    """A signed statement: a NEW-VIEW that lists only the digests of its view-changes."""

    view: int
    view_changes: tuple[bytes, ...]
    replica: int


SHORT_NEW_VIEW_BOUND: dict[int, int] = {LaterType.SHORT_NEW_VIEW: 512}
_SHAPE = Shape("short new-view", view=NATURAL, view_changes=array(DIGEST, 0, 4), replica=NATURAL)


def add_later_forms(monkeypatch: pytest.MonkeyPatch) -> None:
    """Register the wire version and both message types with the codec until the test ends."""

    def enter(table: Any, key: object, value: object) -> None:
        monkeypatch.setitem(table, key, value)

    monkeypatch.setattr(versions, "WIRE_VERSIONS", (15, 14))
    for kind in LaterType:
        enter(INTRODUCED_IN, kind, 15)

    declaration = Declaration(ExamineTenant, cast("MessageType", LaterType.EXAMINE_TENANT), Channel.CLIENT, None, None)
    enter(frames._FIELDS, ExamineTenant, (declaration.kind, astuple))
    enter(DECLARATIONS, LaterType.EXAMINE_TENANT, declaration)

    signed = LaterType.SHORT_NEW_VIEW
    enter(statements._PAYLOADS, ShortNewView, (signed, lambda m: (m.view, m.view_changes, m.replica)))
    enter(statements._READERS, signed, lambda _, payload: ShortNewView(*_SHAPE.read(payload)))
    enter(bodies._BARE, signed, signed)
