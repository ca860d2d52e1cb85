"""`bft proposals`, `bft approve`, `bft reject` and `bft withdraw`: for admin commands that are awaiting approval."""

from typing import TYPE_CHECKING

import click

from bft.cli.calls import Target, admin_options, as_member
from bft.cli.echo import echo
from bft.cli.options import json_option
from bft.cli.output import examples, print_json

if TYPE_CHECKING:
    from bft.ops.governance.approvals import Administrator

_ID = "3f9a2c1b0d44e87a5c6b19f2d03e7a41b8c5d6e9"


@click.command(epilog=examples("bft proposals --cluster north", "bft proposals --all --json"))
@admin_options
@click.option("--all", "with_closed", is_flag=True, help="Also show recently closed proposals.")
@json_option
def proposals(*, with_closed: bool, as_json: bool, target: Target) -> None:
    """Show the members' open proposals, including everything that you would sign by approving them."""
    from bft.governance.pending_commands import CommandKind
    from bft.ops.descriptions.commands import describe_command, effects_of, identifier, reason_of, state, summary

    async def show(own: Administrator) -> None:
        time_ns, found = await own.admin.proposals()
        shown = [each for each in found if with_closed or each.is_open(time_ns)]
        policy = await own.admin.policy()
        declared = await own.declarations_for(shown)
        if not as_json:
            texts = [summary(each, time_ns, own.cluster, policy, declared) for each in shown]
            echo("\n\n".join(texts) or "no proposal is open")
            return
        print_json(
            [
                {
                    "id": identifier(each),
                    "proposer": each.proposer,
                    "what": describe_command(each.kind, each.command),
                    "reason": reason_of(each),
                    "policy": describe_command(CommandKind.POLICY, each.policy) if each.policy else [],
                    "effects": effects_of(each, time_ns, own.cluster, policy, declared),
                    "approved": list(each.approvals),
                    "against": list(each.against),
                    "open": each.is_open(time_ns),
                    "state": state(each, time_ns, own.cluster),
                }
                for each in shown
            ]
        )

    as_member(target, show)


@click.command(epilog=examples("bft approve --cluster south", f"bft approve {_ID} --yes"))
@click.argument("identifiers", metavar="[PROPOSAL]...", nargs=-1)
@click.option(
    "--yes", is_flag=True, help="Do not ask for confirmation. Intended for scripts that have already checked PROPOSAL."
)
@click.option("--anyway", is_flag=True, help="Approve a new release even if it cannot be checked on this machine.")
@admin_options
def approve(identifiers: tuple[str, ...], *, yes: bool, anyway: bool, target: Target) -> None:
    """Review another member's proposal and sign it with the administrator's key.

    Without PROPOSAL, the command goes through all proposals that are awaiting your vote. You sign exactly what is
    shown. An approved membership change takes effect once a quorum of its replicas is ready. Until then, the proposal
    shows which replicas it is waiting for.
    """
    from bft.ops.governance.approvals import UnsoundRelease

    if yes and not identifiers:
        raise click.UsageError("--yes requires the ids of the proposals to approve: run `bft proposals` to list them")

    async def review(own: Administrator) -> None:
        wanted = await own.open_proposals(identifiers)
        if not wanted:
            echo("no proposal is awaiting your vote")
        refusals = []
        for each in wanted:
            try:
                await own.approve(each, confirm=lambda: yes or click.confirm("approve it?"), anyway=anyway)
            except UnsoundRelease as refusal:  # go on, so that a false proposal does not hide the others
                refusals.append(refusal)
        if refusals:
            raise refusals[0]

    as_member(target, review)


@click.command(epilog=examples(f"bft reject {_ID} --cluster west"))
@click.argument("identifier", metavar="PROPOSAL")
@admin_options
def reject(identifier: str, *, target: Target) -> None:
    """Vote against a proposal, using the administrator's key.

    The vote is final, and cancels your approval if you had given one. It is not a veto: the proposal is closed only if
    too few members remain to approve it. An approved membership change that is still waiting for its replicas is closed
    when the number of votes against it reaches the threshold.
    """
    _vote_against(identifier, target, is_own=False)


@click.command(epilog=examples(f"bft withdraw {_ID} --cluster north"))
@click.argument("identifier", metavar="PROPOSAL")
@admin_options
def withdraw(identifier: str, *, target: Target) -> None:
    """Withdraw one of your member's proposals, using the administrator's key.

    If it has already been approved, or if another member has made the same proposal, this counts as a vote against it.
    """
    _vote_against(identifier, target, is_own=True)


def _vote_against(identifier: str, target: Target, *, is_own: bool) -> None:
    async def vote(own: Administrator) -> None:
        (proposal,) = await own.open_proposals([identifier])
        proposal = await (own.withdraw(proposal) if is_own else own.reject(proposal))
        if proposal.outcome:
            outcome = "withdrawn" if is_own else "rejected"
            echo(f"proposal {identifier} is {outcome}")
        elif proposal.roll_call is None:
            echo(f"proposal {identifier} stays open, with your vote against it")
        else:
            more = own.cluster.threshold - len(proposal.against)
            echo(f"proposal {identifier} is approved and stays open: {more} more must run `bft reject` to close it")

    as_member(target, vote)
