"""The SDK advises about a liar, unless a benchmark or the demo has ordered its lies."""

from bft.client.lies import LIES, LieKind, expecting_lies


def test_only_the_advice_about_an_expected_liar_is_left_out(caplog):
    with expecting_lies([1]):
        for replica in (1, 10):
            LIES.report(LieKind.REPLY, f"replica {replica} of epoch 0 (owner)")
    assert [message.partition(" of ")[0] for message in caplog.messages] == ["replica 10"]
