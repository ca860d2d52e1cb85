"""All commands of `bft`."""

from collections.abc import Iterator

import click

from bft.cli import etcd, main


def all_commands(name: str = "bft", command: click.Command = main.bft) -> Iterator[tuple[str, click.Command]]:
    """The command and all commands below it, each with its full name, such as `bft kv put`."""
    yield name, command
    if name == "bft etcd":  # not a group: it dispatches this command itself
        yield "bft etcd import", etcd.import_
    if isinstance(command, click.Group):
        context = click.Context(command)
        for word in sorted(command.list_commands(context)):
            subcommand = command.get_command(context, word)
            assert subcommand is not None
            yield from all_commands(f"{name} {word}", subcommand)


#: The words after `bft` of each command and group that click dispatches, hidden or not.
COMMANDS = [tuple(name.split()[1:]) for name, command in all_commands() if command is not etcd.import_]
