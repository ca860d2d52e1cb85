"""An etcd client learns the outcome of its call, but nothing about the gateway's files or the replicas' addresses."""

from unittest.mock import AsyncMock

import pytest

import bft
from bft.gateways.etcd.errors import refusal_of
from bft.gateways.etcd.health import obstacle

PRIVATE = "dialled 10.0.0.1:7000 with /etc/bft/client.crt"
ERRORS = [bft.NoQuorum(PRIVATE), bft.NotAuthorised(PRIVATE), bft.Timeout(PRIVATE, ambiguous=True)]


@pytest.mark.parametrize("error", [*ERRORS, bft.Timeout(PRIVATE, ambiguous=False)])
def test_only_the_log_has_the_addresses_and_paths_of_an_error(error, caplog):
    assert PRIVATE not in refusal_of(error).text
    assert PRIVATE in caplog.text


def test_only_an_unambiguous_timeout_is_reported_as_not_sent():
    assert "not sent" in refusal_of(bft.Timeout("", ambiguous=False)).text
    assert not any("not sent" in refusal_of(error).text for error in ERRORS)


async def test_the_health_pages_name_no_file_of_a_refused_gateway():
    refused = await obstacle(AsyncMock(side_effect=bft.NotAuthorised(PRIVATE)))
    assert refused is not None
    assert PRIVATE not in refused.text


def test_the_log_tells_how_to_grant_a_missing_right_without_naming_the_key(caplog):
    refused = refusal_of(bft.ApplicationError("permission_denied", "ada is not allowed to read 'secret'"))
    assert refused.text == "etcdserver: permission denied"
    assert "bft policy grant" in caplog.text
    assert "secret" not in caplog.text
