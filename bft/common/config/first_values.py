"""The settings in cluster.toml that affect execution or the protocol, in the form in which replicas compare them.

The cluster's id includes a hash of the original file, but editing one copy of the file does not change the id, so the
settings themselves have to be compared.  Addresses are excluded because they may differ behind proxies.
"""

import json
from typing import Final

from bft.common.config.cluster import ClusterConfig
from bft.common.config.members import Member
from bft.common.config.settings import parameter_tables
from bft.protocol.messages import FIRST_VALUE_CHARACTERS_MAX, FirstValues
from bft_crypto.digests import sha256

_OPTIONS_NAMED_MAX: Final = 32
_DIGEST_DIGITS: Final = 16  # enough to detect mistakes; a faulty replica can claim any values anyway


def first_values(cluster: ClusterConfig) -> FirstValues:
    """Return the cluster's initial settings as sorted pairs of key and value.

    Long values are replaced by a digest.  Parameters that have their default value are omitted.
    """
    values: dict[str, object] = {
        "service": cluster.service_with_release,
        "threshold": cluster.threshold,
        "execution": str(cluster.versions),
        "genesis_root": (cluster.genesis_root or b"").hex(),
        "[policy]": _digest(cluster.policy.record.hex()),
        "[[member]]": _digest(list(map(_keys_of, cluster.members))),
        "[[replica]]": _digest([(entry.member, entry.public_key.hex()) for entry in cluster.replicas]),
    }
    if cluster.revocations:
        values["[revocations]"] = _digest([signed.hex() for _, signed in cluster.revocations])
    for name, table in parameter_tables(cluster.parameters).items():
        values |= {f"[{name}] {key}": value for key, value in table.items()}
    options = {f"[service_options] {key}": value for key, value in cluster.service_options.items()}
    is_short = len(options) <= _OPTIONS_NAMED_MAX and all(map(_fits, options))
    if is_short:
        values |= options
    else:
        values["[service_options]"] = _digest(options)
    texts = {key: json.dumps(value) for key, value in values.items()}
    return tuple(sorted([(key, text if _fits(text) else _digest(text)) for key, text in texts.items()]))


def _keys_of(member: Member) -> list[str]:
    return [member.name, member.administrator.hex(), *sorted([ca.public_raw.hex() for ca in member.authorities])]


def _fits(text: str) -> bool:
    return text.isascii() and text.isprintable() and len(text) <= FIRST_VALUE_CHARACTERS_MAX


def _digest(value: object) -> str:
    return "sha256:" + sha256(json.dumps(value, sort_keys=True).encode()).hex()[:_DIGEST_DIGITS]
