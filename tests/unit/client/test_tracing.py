"""Tracing spans for calls, with and without the OpenTelemetry API."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, cast

import pytest
from opentelemetry import trace

import bft
from bft.client import Read, Result
from bft.client._tracing import traced, tracer


class Recorder:
    def __init__(self) -> None:
        self.attributes: dict[str, Any] = {}
        self.ended = False

    @contextmanager
    def start_as_current_span(self, name: str, *, kind: object, attributes: dict[str, Any]) -> Iterator[Recorder]:
        self.attributes = {"name": name, **attributes}
        try:
            yield self
        finally:
            self.ended = True

    def set_attribute(self, name: str, value: object) -> None:
        self.attributes[name] = value


async def test_the_span_of_a_call_records_its_sequence_number():
    async def call() -> Result:
        return Result(b"", 7)

    spans = Recorder()
    await traced(cast("Any", spans), "bft.call", call, cluster="c", operation=b"abc")
    assert spans.attributes == {"name": "bft.call", "bft.cluster": "c", "bft.operation.size": 3, "bft.seq": 7}
    assert spans.ended


async def test_the_span_of_a_read_says_how_the_read_was_served():
    async def read() -> Read:
        return Read(b"", 7)

    spans = Recorder()
    await traced(cast("Any", spans), "bft.query", read, cluster="c", operation=b"")
    assert (spans.attributes["name"], spans.attributes["bft.was_ordered"]) == ("bft.query", False)


async def test_the_span_of_a_failed_call_records_the_error():
    async def call() -> Result:
        raise bft.Timeout("no result", ambiguous=True)

    spans = Recorder()
    with pytest.raises(bft.Timeout):
        await traced(cast("Any", spans), "bft.call", call, cluster="c", operation=b"")
    assert (spans.attributes["error.type"], spans.attributes["bft.ambiguous"]) == ("Timeout", True)
    assert spans.ended


def test_without_opentelemetry_there_is_no_tracer(monkeypatch):
    monkeypatch.delitem(sys.modules, "opentelemetry.trace")
    monkeypatch.setitem(sys.modules, "opentelemetry", None)
    assert tracer() is None


def test_tracing_is_enabled_only_when_a_provider_is_configured(monkeypatch):
    assert tracer() is None
    monkeypatch.setattr(trace, "get_tracer_provider", trace.NoOpTracerProvider)  # any provider but the proxy
    assert tracer() is not None


def test_a_tracer_provider_set_in_the_environment_is_used(monkeypatch):
    monkeypatch.setenv("OTEL_PYTHON_TRACER_PROVIDER", "default_tracer_provider")
    script = "from bft.client._tracing import tracer; assert tracer() is not None"
    subprocess.run([sys.executable, "-c", script], check=True)
