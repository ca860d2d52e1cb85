"""A frame carries the wire version that introduced its type, and is accepted only if the connection supports it."""

import pytest

from bft.common.codec import WIRE_VERSIONS, Examine, FrameSplitter, Limits, MessageType, decode_body, encode_frame
from bft.common.codec.versions import INTRODUCED_IN, agreed_version, alpn_protocols
from bft.errors import InvalidMessage
from bft.protocol.parameters import Parameters
from tests.unit.common.codec.later_forms import ExamineTenant, add_later_forms

TYPES_OF_0_1 = {*range(1, 9), *range(16, 28), *range(32, 35), *range(48, 74)}
OLD = Examine(1, 2, b"key")
NEW = ExamineTenant(1, 2, b"key", "north")


@pytest.fixture
def later_forms(monkeypatch):
    add_later_forms(monkeypatch)


def received(frame: bytes, wire_version: int) -> object:
    limits = Limits.of(Parameters(n=4))
    ((kind, body),) = FrameSplitter(limits.client, wire_version).feed(frame)
    return decode_body(kind, body, limits).unverified


def with_version(frame: bytes, version: int) -> bytes:
    return frame[:4] + bytes((version,)) + frame[5:]


def test_only_message_types_from_release_0_1_have_wire_version_10():
    """If this fails, enter the new type in `_LATER_TYPES` of bft/common/codec/versions.py."""
    assert {kind for kind in MessageType if INTRODUCED_IN[kind] == 10} == TYPES_OF_0_1
    assert max(INTRODUCED_IN.values()) <= max(WIRE_VERSIONS)


def test_the_newest_version_is_preferred(later_forms):
    assert alpn_protocols() == ["bft/15", "bft/14"]


@pytest.mark.parametrize(
    ("selected", "version"),
    [("bft/13", None), (None, None), ("bft/14", 14), ("bft/15", None), ("h2", None), ("", None)],
)
def test_the_negotiated_alpn_name_determines_the_wire_version(selected, version):
    assert agreed_version(selected) == version


@pytest.mark.parametrize("wire_version", [14, 15])
def test_an_old_message_type_is_unchanged_and_accepted_by_newer_wire_versions(later_forms, wire_version):
    frame = encode_frame(OLD)
    assert frame == bytes.fromhex("0000000a 0a 3d 93 01 02 c403") + b"key"
    assert received(frame, wire_version) == OLD


def test_an_extended_message_is_rejected_on_an_older_wire_version(later_forms):
    frame = encode_frame(NEW)
    assert received(frame, 15) == NEW
    with pytest.raises(InvalidMessage, match=r"version 15.*version 14: upgrade"):
        received(frame, 14)


@pytest.mark.parametrize(("message", "claimed", "wire_version"), [(NEW, 14, 14), (NEW, 10, 15), (OLD, 14, 14)])
def test_a_frame_version_must_match_the_version_of_its_message_type(later_forms, message, claimed, wire_version):
    with pytest.raises(InvalidMessage, match="must have wire version"):
        received(with_version(encode_frame(message), claimed), wire_version)
