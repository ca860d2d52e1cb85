"""The doctor compares the store's limit with the quotas and indexes that real replicas report."""

from pathlib import Path

import pytest

from tests.helpers.processes.cluster import stop, wait_until
from tests.helpers.processes.shop import ShopCode, make_shop

pytestmark = pytest.mark.e2e

INDEXED = """
    rows = Table[int, int]()
    ascending = rows.index(lambda row: row)
    descending = rows.index(lambda row: -row)
"""


def test_the_doctor_warns_until_the_stores_limit_covers_the_indexes(tmp_path: Path, code: ShopCode) -> None:
    def set_limit(size: str, *, revision: int) -> None:
        policy = tmp_path / "policy.toml"
        limits = f'store_limit = "{size}"\n[quotas."rows/"]\nsize = "1 MiB"\n'
        granted = 'access_control = true\nroles.use-service = {}\ngrants.default = ["use-service"]\n'
        policy.write_text(f"revision = {revision}\n{granted}{limits}")
        shop.bft("policy", "apply", policy, "--cluster", shop.directory)

    source = code.directory / "shop.py"
    source.write_text(source.read_text() + INDEXED)
    shop = make_shop(tmp_path / "c", n=1)
    try:
        shop.up()
        set_limit("3 MiB", revision=0)
        wait_until(lambda: "quotas of 1 MiB can occupy 5 MiB" in shop.bft("doctor", shop.directory))
        set_limit("5 MiB", revision=1)
        wait_until(lambda: "indexes" not in shop.bft("doctor", shop.directory))
    finally:
        stop(shop)
