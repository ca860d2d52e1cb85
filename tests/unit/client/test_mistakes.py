"""A beginner's mistake in the SDK or the shell gets a message that says what to write instead."""

from typing import Any
from unittest.mock import AsyncMock

import pytest

import bft
from bft.cli.main import run
from bft.client.typed.topic_check import TopicCheck, topic_warning
from bft.service import Context, Service, Topic, operation

DESCRIPTION = b'{"topics":{"news":{}}}'


class Shop(Service):
    news = Topic[str]()

    @operation
    def buy(self, ctx: Context, article: str) -> None:
        self.news.emit(ctx, article, "sold")


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    path = tmp_path_factory.mktemp("mistakes") / "shop"
    assert run(["cluster", "init", str(path)]) == 0
    return path


@pytest.mark.parametrize("name", ["path", "identity", "timeout", "settings"])
def test_an_argument_of_a_wrong_type_is_named(directory, name):
    with pytest.raises(TypeError, match=f"^{name} must be .*, not list"):
        bft.connect(**{"path": directory, name: [1]})


async def test_a_number_is_not_sent_as_a_value(directory):
    client: Any = bft.connect(directory)
    with pytest.raises(TypeError, match="value must be bytes or str, not int"):
        await client.put("visits", 1)


async def test_the_wrong_kind_of_with_names_the_other_client(directory):
    for_asyncio: Any = bft.connect(directory)
    blocking: Any = bft.sync.connect(directory)
    with pytest.raises(TypeError, match=r"bft\.sync\.connect"), for_asyncio:
        pass
    with pytest.raises(TypeError, match=r"bft\.connect"):
        async with blocking:
            pass


@pytest.mark.parametrize(
    ("mistake", "told"),
    [
        (lambda shop: shop.news(), "news is a topic"),
        (lambda shop: list(shop.news), "news is a topic"),
        (lambda shop: shop.news.emit, "expected subscribe"),
        (lambda shop: shop.news.subscribe(7), "topic news must be a str"),
        (lambda shop: shop.buy.encode(), "buy.*article"),
    ],
)
def test_a_misused_proxy_explains_itself(directory, mistake, told):
    with pytest.raises((TypeError, AttributeError), match=told):
        mistake(bft.connect(directory).service(Shop))


@pytest.mark.parametrize(
    ("words", "told"),
    [
        ("call buy --article jug", "article=VALUE"),
        ("call buy --jsn", "--json"),
        ("call buy --cluster localhost:7200", "looks like an address"),
        ("cluster status localhost:7200", "directory"),
        ("--cluster shop call", "after its name"),
    ],
)
def test_a_mistaken_command_line_says_what_to_type(words, told, capsys):
    assert run(words.split()) != 0
    assert told in capsys.readouterr().err


async def test_subscriptions_to_a_declared_topic_cost_one_read_and_no_warning(caplog):
    describe = AsyncMock(return_value=DESCRIPTION)
    topics = TopicCheck("shop:Shop")
    for prefix in (b"", b"news", b"news/", b"news/jug/"):
        await topics.check(prefix, describe)
    assert (describe.await_count, caplog.messages) == (1, [])


async def test_misspelt_topics_are_reported_but_cannot_flood_the_log(caplog):
    topics = TopicCheck("shop:Shop")
    for number in range(50):
        await topics.check(b"new/%d" % number, AsyncMock(return_value=DESCRIPTION))
    assert len(caplog.messages) == 16
    assert caplog.messages[0].endswith("the service has 'news/'")


@pytest.mark.parametrize("outcome", [None, b"7", bft.Timeout("", ambiguous=False), bft.ApplicationError("no", "no")])
async def test_a_subscription_proceeds_quietly_without_a_description(outcome, caplog):
    await TopicCheck("shop:Shop").check(b"new/", AsyncMock(side_effect=[outcome]))
    assert not caplog.messages


def test_a_prefix_cannot_inject_a_line_into_a_log_or_an_event_stream():
    warning = topic_warning(b"\r\ndata: \xff\n\n", ["news"])
    assert warning is not None
    assert warning.isprintable()
