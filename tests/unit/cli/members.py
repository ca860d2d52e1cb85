"""Helpers that found a consortium with the `bft` command and check its errors."""

from bft.errors import ExitCode


def refused(result, code: ExitCode) -> str:
    """Check that the command failed with a one-line error, and return that line."""
    assert result.code == code, result.err
    assert result.err.startswith("error: ")
    assert result.err.count("\n") == 1
    return str(result.err)


def found(bft, directory: str, *arguments: str) -> str:
    result = bft("cluster", "found", directory, *arguments)
    assert result.code == ExitCode.OK, result.err
    return str(result.out)
