"""Command output cannot inject terminal control codes."""

from bft.cli.output import print_table


def test_a_cell_is_no_markup(capsys):
    print_table(("key",), [("[/red] [bold]a",)])
    assert "[/red] [bold]a" in capsys.readouterr().out


def test_the_error_line_steers_no_terminal(bft, tmp_path):
    result = bft("doctor", tmp_path / "\x1b[31m")
    assert "\\x1b[31m" in result.err
