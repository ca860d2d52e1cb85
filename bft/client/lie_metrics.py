"""Converts the record of lies to Prometheus's text format, and back."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from prometheus_client import CollectorRegistry, Gauge, generate_latest
from prometheus_client.parser import text_string_to_metric_families

from bft.client.lies import LIES, Lie

METRIC: Final = "bft_lie_timestamp_seconds"


def lie_exposition(reporter: str, earlier: Mapping[Lie, float] | None = None) -> bytes:
    """Return the metric for this process's lies and the `earlier` ones.

    `reporter` keeps the series of several programs apart, because a node exporter rejects duplicates.
    """
    registry = CollectorRegistry()
    gauge = Gauge(METRIC, "When a lie was last detected", ("kind", "source", "reporter"), registry=registry)
    for lie, seconds in {**(earlier or {}), **LIES.times()}.items():
        gauge.labels(lie.kind, lie.source, reporter).set(seconds)
    return generate_latest(registry)


def split_exposition(text: str) -> tuple[dict[Lie, float], bytes]:
    """Return the lies in a metrics file, and the lines of all other metrics. Damaged lines are dropped."""
    lies: dict[Lie, float] = {}
    others = []
    for line in text.splitlines():
        with suppress(ValueError, LookupError):
            samples = [sample for family in text_string_to_metric_families(line) for sample in family.samples]
            if METRIC in line:
                lies |= {Lie(each.labels["kind"], each.labels["source"]): each.value for each in samples}
            else:
                others.append(f"{line}\n")
    return lies, "".join(others).encode()
