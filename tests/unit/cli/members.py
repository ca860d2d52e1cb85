"""Found a consortium with the `bft` command, and expect its errors."""

from bft.errors import ExitCode


def refused(result, code: ExitCode) -> str:
    """The line of a command that failed."""
    assert result.code == code, result.err
    assert result.err.startswith("error: ")
    assert result.err.count("\n") == 1
    return str(result.err)


def found(bft, directory: str, *arguments: str) -> str:
    result = bft("cluster", "found", directory, *arguments)
    assert result.code == ExitCode.OK, result.err
    return str(result.out)
