"""Every value has exactly one encoding, and a call is displayed unambiguously."""

import pytest

from bft.protocol.contract.canonical import dumps, loads, readable_call
from tests.helpers.services.registry import Circle, Item, Place, Registry


def test_every_type_encodes_to_the_documented_bytes():
    item = Item(-(2**70), label='é"\\\n\x1f/\x7f', seal=b"\xff", stock={"b": [True], "a": []}, shape=Circle(1))
    assert dumps(item).decode() == (
        '{"count":-1180591620717411303424,"is_new":true,"label":"é\\"\\\\\\n\\u001f/\x7f","seal":"/w==","colour":"red",'
        '"size":1,"grade":"a","code":0,"parts":[],"words":[],"pair":[0,""],"stock":{"a":[],"b":[true]},'
        '"shape":{"type":"circle","radius":1},"place":{"town":"here","floor":0}}'
    )


def test_dict_keys_are_sorted_by_code_point_while_fields_keep_their_order():
    assert dumps({"😀": Place("a"), "\uffff": 1}).decode() == '{"\uffff":1,"😀":{"town":"a","floor":0}}'


def test_a_call_encodes_arguments_in_declared_order_and_omits_defaults():
    assert Registry.echo.encode(flag=True, text="a") == b'["echo",{"text":"a","flag":true}]'


@pytest.mark.parametrize(
    "data",
    [
        *(b"", b"[", b'"', b"[}", b"[1,]", b"[1] ", b"[1, 2]", b"\xef\xbb\xbf1", b"NaN", b"1.0", b"1e2", b"01", b"-0"),
        *(b'"\\u0061"', b'"\\/"', b'"\\u001F"', b'"\\u000a"', b'"\\ud800"', b'"\\ud83d\\ude00"', b'"\xff"', b'"\n"'),
        b'{"a":1,"a":1}',
        pytest.param(b"1" * 257, id="257 digits"),
        pytest.param(b"[" * 17 + b"]" * 17, id="17 levels"),
        pytest.param(b'["\\\\",' + b"[" * 16 + b"]" * 16 + b',"\\""]', id="17 levels between escapes"),
        pytest.param(b"[" * 100_000 + b"]" * 100_000, id="deeper than any stack"),
    ],
)
def test_invalid_or_non_canonical_json_is_rejected(data):
    with pytest.raises(ValueError):  # noqa: PT011 - the text reaches nobody
        loads(data)


@pytest.mark.parametrize("data", [b"9" * 256, b"[" * 16 + b"]" * 16, b'"\\"%s 1.5"' % (b"[" * 17 + b"1" * 257)])
def test_json_limits_are_inclusive_and_do_not_apply_inside_strings(data):
    assert dumps(loads(data)) == data


@pytest.mark.parametrize(
    "operation",
    [b"pay 5", b'["pay"]', b'["pay",[]]', b'["a(b)",{}]', b'["pay",{"to=1, a":2}]', b'["pay",{"a":1,"a":2}]'],
)
def test_malformed_bytes_are_not_displayed_as_a_call(operation):
    assert readable_call(operation) is None


def test_a_lookalike_unicode_letter_is_displayed_escaped():
    assert readable_call('["pay",{"to":"s\u043euth"}]'.encode()) == "pay(to='s\\u043euth')"
