"""The copy equals the replicas' tables, for the services and histories that the fuzzer generates."""

import os
from collections import Counter
from contextlib import suppress

import pytest

from bft.ops.copy.tables import Migrating
from tests.campaigns.fuzz.replicas import Replicas
from tests.campaigns.fuzz.search import Run
from tests.helpers.seeds import some_of
from tests.helpers.sql.comparison import DirectCopy
from tests.helpers.sql.databases import Reports


@pytest.mark.parametrize("seed", some_of(int(os.environ.get("COPY_SEEDS", "5")), always=2))
def test_the_copy_equals_the_tables_at_each_checkpoint(seed: int, reports: Reports, monkeypatch):
    copy = DirectCopy(reports)
    take_checkpoint = Replicas._take_checkpoint
    comparisons = []

    def take_and_copy(replicas: Replicas) -> None:
        take_checkpoint(replicas)
        with suppress(Migrating):
            copy.update(replicas.state, replicas.seq)
            comparisons.append(copy.compare(replicas.state))

    monkeypatch.setattr(Replicas, "_take_checkpoint", take_and_copy)
    Run(seed, Counter()).check_reference()
    assert comparisons
