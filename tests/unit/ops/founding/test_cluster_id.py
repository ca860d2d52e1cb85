"""A cluster's id is the domain of all signatures, so no founder may be able to repeat an id."""

import re

import pytest

from bft.common.config import short_id
from bft.errors import ConfigurationError
from bft.ops.founding.new_cluster import Terms, configuration
from tests.helpers.execution.consortium import card, offer


def id_of(name: str, host: str = "r0") -> str:
    return configuration([card("west", offer("west", "r0", host))], Terms(name=name)).cluster


def test_the_id_has_128_bits_that_depend_on_the_cards():
    """With 32 bits, a founder could vary an address to match an earlier cluster's id, and replay its approvals."""
    first, second = id_of("trade"), id_of("trade", "elsewhere")
    assert re.fullmatch("trade-[0-9a-f]{32}", first)
    assert first[-16:] != second[-16:]


def test_the_longest_id_is_a_valid_kubernetes_label():
    assert len(id_of("n" * 30)) == 63
    with pytest.raises(ConfigurationError, match="1 to 30"):
        id_of("n" * 31)


def test_the_short_id_is_the_name_plus_eight_digits():
    assert short_id(id_of("trade")) == id_of("trade")[: len("trade-") + 8]
