"""Command output cannot inject terminal control codes."""

import asyncio
import json
import sys
from types import SimpleNamespace
from typing import Any

import pytest

from bft.cli.columns import table_text
from bft.cli.echo import echo
from bft.cli.output import print_stream, print_table
from bft.client import Stream
from bft.client._client_thread import BlockingStream
from bft.common.escaping import as_field

STORED = "é\x1b]0;title\x07\x1b[2J\r\x9b\u202e\x7f\ta\n".encode() + b"\xff"
ESCAPED = "é\\x1b]0;title\\x07\\x1b[2J\\r\\x9b\\u202e\\x7f\ta\n\\xff".encode()


def test_a_pipe_receives_stored_bytes_exactly_and_a_terminal_escaped(capsysbinary, monkeypatch):
    echo(STORED, nl=False)
    echo(STORED, nl=False, err=True)
    assert capsysbinary.readouterr() == (STORED, ESCAPED)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    echo(STORED, nl=False)
    assert capsysbinary.readouterr().out == ESCAPED


def test_a_field_cannot_forge_another_field_or_line(capsysbinary):
    echo(as_field(b"\x1b[2J\xff\t\r\n"))
    assert capsysbinary.readouterr().out == b"\x1b[2J\xff\\t\\r\\n\n"


@pytest.mark.parametrize("is_terminal", [False, True])
def test_json_is_the_same_everywhere(capsys, monkeypatch, is_terminal):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    echo(json.dumps(STORED[:-1].decode()))
    assert json.loads(capsys.readouterr().out) == STORED[:-1].decode()


def test_a_table_escapes_its_cells_and_headings(capsys):
    print_table(("\x1b[1m",), [("\x1b[2J",)])
    assert capsys.readouterr().out.split()[::2] == ["\\x1b[1m", "\\x1b[2J"]


def test_table_cells_are_not_interpreted_as_markup(capsys):
    print_table(("key",), [("[/red] [bold]a",)])
    assert "[/red] [bold]a" in capsys.readouterr().out


def test_columns_are_aligned_by_the_width_that_a_terminal_gives_each_character():
    assert table_text(("name", "count#", "note"), [("日本語", "7", "a\nb"), ("e\u0301", "12", "")], None).split(
        "\n"
    ) == [
        " name     count   note",
        " ─────────────────────",
        " 日本語       7   a",
        "                  b",
        " e\u0301           12",
    ]


def test_the_widest_columns_are_wrapped_to_fit_a_terminal():
    assert table_text(("id", "a", "b"), [("17", "one two three", "日本語日本語")], 24).split("\n") == [
        " id   a         b",
        " ─────────────────────",
        " 17   one two   日本語",
        "      three     日本語",
    ]


def test_columns_stay_aligned_on_a_very_wide_terminal():
    lines = table_text(("a", "b"), [("x" * 200, "b"), ("x", "b")], 400).split("\n")
    assert len({line.index("b") for line in lines if "b" in line}) == 1


@pytest.mark.parametrize("width", [0, 1, 9])
def test_a_tiny_terminal_loses_no_character(width):
    text = table_text(("a", "b"), [("日本語", "xyz")], width)
    assert sorted("".join(text.replace("─", "").split())) == sorted("ab日本語xyz")


def test_a_pipe_receives_a_long_cell_on_one_line_that_does_not_enlarge_the_others(capsys):
    print_table(("key", "value"), [("k" * 10_000, "long"), ("short", "v")])
    *_, long, short = capsys.readouterr().out.strip().split("\n")
    assert long.split() == ["k" * 10_000, "long"]
    assert len(short) < 200


@pytest.mark.parametrize(("count", "writes"), [(None, ["1\n2\n3", "4", "5\n6"]), (2, ["1\n2"]), (4, ["1\n2\n3", "4"])])
def test_the_items_of_a_stream_are_printed_a_page_at_a_time_before_the_next_wait(monkeypatch, count, writes):
    written: list[str] = []
    written_at_wait = []

    async def pages():
        for page in ([1, 2, 3], [4], [5, 6]):
            written_at_wait.append(len(written))
            yield page

    monkeypatch.setattr("bft.cli.output.echo", written.append)
    with asyncio.Runner() as runner:
        thread: Any = SimpleNamespace(run=runner.run, is_closed=False, _check_process=lambda: None)
        print_stream(BlockingStream(Stream(pages()), thread, None), str, count)
    assert written == writes
    assert written_at_wait == list(range(len(writes)))


def test_terminal_control_codes_in_an_error_message_are_escaped(bft, tmp_path):
    result = bft("doctor", tmp_path / "\x1b[31m")
    assert "\\x1b[31m" in result.err
