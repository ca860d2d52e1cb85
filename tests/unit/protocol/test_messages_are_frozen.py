"""A digest is computed once, so nothing that it covers may change."""

import pytest
from msgspec.structs import replace

from bft.protocol.messages import Batch


def test_a_field_of_a_message_cannot_be_assigned():
    with pytest.raises(AttributeError):
        Batch(1, ()).time_ns = 2  # type: ignore[misc]


def test_a_changed_copy_has_its_own_digest():
    batch = Batch(1, ())
    assert batch.digest != replace(batch, time_ns=2).digest == Batch(2, ()).digest
