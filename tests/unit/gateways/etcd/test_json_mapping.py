"""The gateway's JSON is protobuf's: `json_format` is the reference for every field of every message."""

import json

import pytest
from google.protobuf.json_format import MessageToDict, ParseDict, ParseError

from bft.gateways.etcd import messages
from bft.gateways.etcd.json_mapping import from_document, to_json

KINDS = [kind for kind in vars(messages).values() if hasattr(kind, "DESCRIPTOR")]
NUMBERS = [0, 1, -7, 2**63 - 1, 2**63, 1e3, "1", "-7", "1e3", "1.5", " 1", "inf", "nan"]
SINGLE = [*NUMBERS, "", "+/8=", "KEY=", "DESCEND", "NOPUT", "\ud800", {}, {"key": "YQ=="}, None]
VALUES = [*SINGLE, *[[each, each] for each in SINGLE], [], [[]]]


def values_for(field):
    """Leave out what only protobuf accepts: invalid base64, and anything iterable or boolean in the wrong place."""
    if field.type == field.TYPE_BYTES:
        return ["", "+/8=", 1, {}, None, ["+/8="], [None]]
    if field.type == field.TYPE_MESSAGE:
        return [{}, 1, None, [{}, {}], [None]]
    if field.type == field.TYPE_ENUM:
        return [0, 1, 9, "1", "DESCEND", "NOPUT", "DOWN", {}, None, [1, "NOPUT"]]
    return [*VALUES, True, False, "é"]


@pytest.mark.filterwarnings("ignore:invalid character .* in URL-safe Base64:FutureWarning:google.protobuf.json_format")
@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.__name__)
def test_every_field_is_converted_as_by_protobuf(kind):
    assert to_json(from_document({}, kind)) == b"{}"
    for field in kind.DESCRIPTOR.fields:
        for document in [{name: value} for name in (field.name, field.json_name) for value in values_for(field)]:
            try:
                expected = ParseDict(document, kind())
            except ParseError:
                with pytest.raises(ValueError):  # noqa: PT011 (the texts differ)
                    from_document(document, kind)
            else:
                assert from_document(document, kind) == expected, document
                assert json.loads(to_json(expected)) == MessageToDict(expected, preserving_proto_field_name=True)


def test_an_operation_cannot_be_of_two_kinds():
    with pytest.raises(ValueError, match="only one of the fields"):
        from_document({"success": [{"request_put": {}, "requestRange": {}}]}, messages.TxnRequest)


def test_line_breaks_in_base64_are_ignored():
    assert from_document({"key": "YW\r\nI=\n"}, messages.PutRequest).key == b"ab"
