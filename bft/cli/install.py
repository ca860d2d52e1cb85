"""`bft cluster install` and `bft cluster files`: put bft and a member's replicas on their machines."""

from pathlib import Path

import click
from click.core import ParameterSource

from bft.cli.echo import echo
from bft.cli.invocation import code_of, current_invocation
from bft.cli.options import PATH, cluster_directory, may_overwrite, overwrite_option, require_linux
from bft.cli.output import examples
from bft.cli.value_types import Duration
from bft.common.escaping import plain
from bft.errors import BftError, ExitCode


@click.command(epilog=examples("bft cluster install prod --new", "bft cluster install prod"))
@cluster_directory
@click.option("--new", "is_new", is_flag=True, help="Confirm that the replicas in DIR have never run.")
@click.option(
    "--instead-of",
    "old_directory",
    metavar="OLD",
    type=PATH,
    help="With --new, after a restore: first stop the replicas of the directory OLD, and set their files aside.",
)
@click.option("--previous", is_flag=True, help="Go back to the previous version of bft, with a rolling restart.")
@click.option("--unapproved", is_flag=True, help="Install your service even if it is not approved, for an override.")
@click.option("--uninstall", is_flag=True, help="Stop and disable the replicas, and remove bft. Keys and data stay.")
@click.option("--delete-data", is_flag=True, help="With --uninstall: delete the replicas' keys and data too.")
@click.option("--timeout", type=Duration(0.1), default=120.0, show_default=True, help="Seconds to wait for replicas.")
@click.option("--verbose", "-v", count=True, help="Show Ansible's own output. Repeat it for more.")
def install(
    directory: Path,
    *,
    is_new: bool,
    old_directory: Path | None,
    previous: bool,
    unapproved: bool,
    uninstall: bool,
    delete_data: bool,
    timeout: float,
    verbose: int,
) -> int:
    """Install this bft and the replicas of DIR on their machines, and start the replicas that are not running.

    The machines are those that you passed to `bft cluster init` or `bft member init`. Each must run Debian or Ubuntu,
    and `ssh HOST sudo true` must work without a prompt. This machine needs Ansible. The libraries of your own service
    go into DIR/requirements.txt.

    It is always safe to run the command again. A new version is installed beside the running one, and takes effect with
    `bft cluster restart`. If a host fails, the others are still installed, and the command exits with 4.
    """
    if sum([previous, uninstall, is_new or unapproved]) > 1:
        raise click.UsageError("--previous and --uninstall cannot be combined with each other, --new or --unapproved")
    if old_directory and not is_new:
        raise click.UsageError("--instead-of requires --new")
    if delete_data and not uninstall:
        raise click.UsageError("--delete-data requires --uninstall")
    if delete_data and click.get_current_context().get_parameter_source("directory") is ParameterSource.ENVIRONMENT:
        raise click.UsageError("--delete-data ignores BFT_CLUSTER; specify DIR")
    require_linux()
    from bft.storage.scratch import scratch_directory
    from bft_deploy.hosts import removal
    from bft_deploy.hosts.failures import Failures
    from bft_deploy.hosts.installer import Installer
    from bft_deploy.hosts.inventory import take_inventory
    from bft_deploy.hosts.playbooks import Playbooks

    failures = Failures(echo)
    errors: list[BftError] = []
    try:
        inventory = take_inventory(directory)
        with scratch_directory(directory) as scratch:
            if uninstall:
                data = removal.Data.DELETE if delete_data else removal.Data.KEEP
                removal.uninstall(inventory, data, failures, echo)
            else:
                playbooks = Playbooks(scratch, echo, ["-v" for _ in range(verbose)])
                installer = Installer(inventory, playbooks, scratch, failures, timeout_s=timeout, report=echo)
                if previous:
                    installer.go_back()
                else:
                    old = take_inventory(old_directory) if old_directory else None
                    installer.install(unapproved=unapproved, is_new=is_new, instead_of=old)
    except BftError as error:
        errors.append(error)
    finally:
        errors = [*failures.by_host.values(), *errors]
        for each in errors:
            _show(each)
    return errors[0].exit_code if errors else ExitCode.OK


def _show(error: BftError) -> None:
    for line in getattr(error, "log_tail", ()):  # of a replica that did not start
        echo(f"  | {plain(line)}", err=True)
    current_invocation().report_failure(code_of(error), str(error))


@click.command(epilog=examples("bft cluster files --out deploy"))
@click.option("--out", metavar="DIR", type=PATH, required=True, help="The folder to write to.")
@overwrite_option
def files(out: Path) -> None:
    """Write the systemd units, the monitoring files, the lock files and a wheel of this bft to a folder.

    They are for Prometheus and Grafana, for the machines of gateways, archives and copies, and for installing by hand.
    """
    from bft.common.output_files import write_output
    from bft_deploy.shipped import deployment_files, own_wheel

    wheel = own_wheel()
    for name, content in sorted({**deployment_files(), wheel.name: wheel.content}.items()):
        path = out / name
        path.parent.mkdir(parents=True, exist_ok=True)
        write_output(path, content, overwrite=may_overwrite(), mode=None)
        echo(path)
