"""Command output cannot inject terminal control codes."""

from bft.cli.output import print_table


def test_table_cells_are_not_interpreted_as_markup(capsys):
    print_table(("key",), [("[/red] [bold]a",)])
    assert "[/red] [bold]a" in capsys.readouterr().out


def test_terminal_control_codes_in_an_error_message_are_escaped(bft, tmp_path):
    result = bft("doctor", tmp_path / "\x1b[31m")
    assert "\\x1b[31m" in result.err
