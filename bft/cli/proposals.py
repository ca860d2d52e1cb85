"""`bft proposals`, `bft approve`, `bft reject`, `bft withdraw`: the admin commands that wait for approval."""

from typing import TYPE_CHECKING, Any

import click

from bft.cli.calls import admin_options, as_member
from bft.cli.output import examples, print_json
from bft.errors import BftError

if TYPE_CHECKING:
    from bft.governance.pending_commands import PendingCommand
    from bft.ops.governance.approvals import Administrator

_ID = "3f9a2c1b0d44e87a5c6b19f2d03e7a41b8c5d6e9"


@click.command(epilog=examples("bft proposals --cluster north", "bft proposals --all --json"))
@admin_options
@click.option("--all", "with_closed", is_flag=True, help="Also show recently closed proposals.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def proposals(*, with_closed: bool, as_json: bool, **where: Any) -> None:
    """Show the members' open proposals, each with everything that an approval signs."""
    from bft.governance.pending_commands import CommandKind
    from bft.ops.descriptions import describe_command, effects_of, identifier, reason_of, state, summary

    async def show(own: "Administrator") -> None:
        time_ns, found = await own.admin.proposals()
        shown = [each for each in found if with_closed or each.is_open(time_ns)]
        policy = await own.admin.policy()
        declared = await own.declarations_for(shown)
        if not as_json:
            texts = [summary(each, time_ns, own.cluster, policy, declared) for each in shown]
            click.echo("\n\n".join(texts) or "no proposal is open")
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

    as_member(where, show)


@click.command(epilog=examples("bft approve --cluster south", f"bft approve {_ID} --yes"))
@click.argument("identifiers", metavar="[PROPOSAL]...", nargs=-1)
@click.option("--yes", is_flag=True, help="Do not ask; for scripts that have checked the named PROPOSAL.")
@admin_options
def approve(identifiers: tuple[str, ...], *, yes: bool, **where: Any) -> None:
    """Review another member's proposal, and sign it with the administrator's key.

    Without PROPOSAL, go through all proposals that wait for your vote. You sign exactly what is shown. An approved
    change of members takes effect once a quorum of its replicas is ready, and until then shows which ones it is waiting
    for.
    """
    from bft.governance.pending_commands import CommandKind
    from bft.ops.descriptions import summary
    from bft.ops.governance.membership import warn_of_journal
    from bft.proofs.changes import MemberChange

    if yes and not identifiers:
        raise click.UsageError("--yes approves only the proposals that you name: `bft proposals` shows them")

    async def review(own: "Administrator") -> None:
        time_ns, found = await own.admin.proposals()
        undecided = [each for each in found if each.is_open(time_ns) and each.roll_call is None]
        waiting = [each for each in undecided if own.admin.member not in (*each.approvals, *each.against)]
        wanted = [_find(each, found, time_ns) for each in identifiers] or waiting
        if not wanted:
            click.echo("nothing waits for you")
        for each in wanted:
            click.echo(
                summary(each, time_ns, own.cluster, await own.admin.policy(), await own.declarations_for([each]))
            )
            if each.kind is CommandKind.MEMBERS:
                await warn_of_journal(own, MemberChange.decode(each.command))
            if yes or click.confirm("approve it?"):
                await own.approve(each)

    as_member(where, review)


@click.command(epilog=examples(f"bft reject {_ID} --cluster west"))
@click.argument("identifier", metavar="PROPOSAL")
@admin_options
def reject(identifier: str, **where: Any) -> None:
    """Vote against a proposal, with the administrator's key.

    The vote is final, and takes your approval back. It is not a veto: the proposal ends only if too few members are
    left to approve it. An approved change of members that waits for its replicas ends if as many members as the
    threshold vote against it.
    """
    _vote_against(identifier, where, is_own=False)


@click.command(epilog=examples(f"bft withdraw {_ID} --cluster north"))
@click.argument("identifier", metavar="PROPOSAL")
@admin_options
def withdraw(identifier: str, **where: Any) -> None:
    """Withdraw a proposal of your member, with the administrator's key.

    If it is approved already, or another member has proposed the same, this counts as your vote against it.
    """
    _vote_against(identifier, where, is_own=True)


def _vote_against(identifier: str, where: dict[str, Any], *, is_own: bool) -> None:
    async def vote(own: "Administrator") -> None:
        time_ns, found = await own.admin.proposals()
        proposal = _find(identifier, found, time_ns)
        if is_own and own.admin.member not in (proposal.proposer, *proposal.seconders):
            raise BftError(f"only {proposal.proposer} withdraws this proposal: `bft reject` votes against it")
        proposal = await own.admin.reject(proposal, own.key)
        if proposal.outcome:
            click.echo(f"proposal {identifier} is {'withdrawn' if is_own else 'rejected'}")
        elif proposal.roll_call is None:
            click.echo(f"proposal {identifier} stays open, with your vote against it")
        else:
            more = own.cluster.threshold - len(proposal.against)
            click.echo(f"proposal {identifier} is approved and stays open: {more} more end it, by `bft reject`")

    as_member(where, vote)


def _find(text: str, found: "list[PendingCommand]", time_ns: int) -> "PendingCommand":
    """Only the whole id names a proposal: a hostile member could make a second proposal with the same beginning."""
    from bft.ops.descriptions import identifier

    proposal = next((each for each in found if identifier(each) == text), None)
    if proposal is None:
        raise click.UsageError(f"no proposal has the id {text!r}: give all 40 digits, as `bft proposals` shows them")
    if not proposal.is_open(time_ns):
        raise BftError(f"proposal {text} is over: `bft proposals --all` tells its outcome")
    return proposal
