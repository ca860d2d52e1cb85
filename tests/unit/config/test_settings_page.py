"""docs/reference/settings.md has every setting, with its default."""

import inspect
import re
from pathlib import Path

from bft.config import cluster, replica
from bft.kv import KeyValue
from bft.protocol.parameters import MS, Parameters

PAGE = (Path(__file__).parents[3] / "docs" / "reference" / "settings.md").read_text()


def table(heading: str) -> dict[str, str]:
    """The second column of the section's table, by the key in the first column."""
    section = PAGE.partition(f"# {heading}\n")[2].partition("\n#")[0]
    return {key: cell.strip() for key, cell in re.findall(r"^\| `(\w+)` \|([^|]*)\|", section, re.MULTILINE)}


def test_the_page_has_exactly_the_keys_of_both_files():
    assert table("replica.toml").keys() == set(replica._KEYS)
    assert table("cluster.toml").keys() == set(cluster._KEYS)


def test_the_page_has_every_parameter_of_the_protocol_with_its_default():
    assert table("protocol") == {
        key: str(getattr(Parameters(n=4), name) // (MS if name.endswith("_ns") else 1))
        for key, name in cluster._PROTOCOL_KEYS.items()
    }


def test_the_page_has_every_option_of_the_key_value_service_with_its_default():
    options = inspect.signature(KeyValue).parameters
    assert table("service_options") == {name: str(option.default) for name, option in options.items()}
