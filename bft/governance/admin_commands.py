"""The only place where admin commands are applied.

A request that is neither a registration nor an operation of the service holds one admin command: a list of revoked
certificates, a reconfiguration, an upgrade, a change of access control.  The result depends on the agreed state and the
command alone.

Where several administrators decide together, such a request is refused.  The command has to be proposed, and is applied
when enough administrators have approved the proposal.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from bft.governance.access_control import JOINT_ADMINISTRATORS, encode_access_command
from bft.governance.administrators import Administrators, decode
from bft.governance.audit_trail import AuditTrail
from bft.governance.pending_commands import PendingCommand, PendingCommands, encode_proposals
from bft.governance.ports import Admission, GovernedState
from bft.governance.reconfiguration import Reconfiguration
from bft.governance.revocations import Revocations
from bft.invariants import invariant
from bft.messagepack import bytes_of, pack_strict
from bft.protocol.messages import Authenticated, ClientKey, Request, RequestKind, Seq
from bft.protocol.parameters import Parameters
from bft.service import OperationRefused
from bft.service.results import encode_error, encode_ok
from bft.state.system_records import SystemRecord

_NO_REVOCATIONS = encode_error("no_revocations", "this is no list of revoked certificates that the cluster's CA signed")
_AUDIT_DENIED = encode_error(
    "permission_denied",
    "the audit trail takes the role root, or an administrator's certificate while access control is disabled",
)
_NO_CHANGE = encode_error(
    "no_change",
    "the cluster's CA did not sign this change of a present replica, or the signature has expired: is the signer's "
    "clock right?",
)
_CHANGING = encode_error("changing", "another change of replicas is under way: try again in a moment")
_NEEDS_APPROVAL = encode_error("needs_approval", "several administrators decide together here: propose the command")
_ONE_ADMINISTRATOR = encode_error(
    "one_administrator",
    "one administrator decides here: give the command directly, or appoint several administrators",
)
_NOT_APPOINTED = encode_error(
    "not_appointed",
    "the cluster's CA did not appoint these administrators, or the signature has expired: is the signer's clock right?",
)
_WITHDRAWN = encode_error("withdrawn", "the proposer withdrew the proposal")
# Verifying and reading one byte of a revocation list takes as long as answering with so many bytes.
_REVOCATION_WORK = 16
_ACCESS_CONTROL_WORK = 4  # likewise, for each byte of an access control command or of the answer


class Issuer(NamedTuple):
    """The client that issued an admin command, as the certificate of the session names the client."""

    key: ClientKey
    name: str
    is_administrator: bool
    approved_by: tuple[str, ...] = ()  # other administrators, where several decide together


class BatchTime(NamedTuple):
    """When an admin command is applied."""

    seq: Seq
    clock_ns: int  # the agreed clock, which no faulty primary advances
    wall_ns: int  # the wall clock of the batch's primary


class CommandResult(NamedTuple):
    """The result of an admin command."""

    result: bytes  # encoded, as of an operation of the service
    work: int = 0  # in bytes of results
    change: bytes = b""  # for the audit trail: the command or a part of the command; empty: nothing changed


class AdminCommands:
    """Applies admin commands, and holds their effects outside the service's state."""

    def __init__(
        self,
        admission: Admission,
        state: GovernedState,
        parameters: Parameters,
        has_administrator: Callable[[str, ClientKey], bool],
    ) -> None:
        """``has_administrator``: whether an administrator with a name and a key has a session."""
        self._admission = admission
        self._state = state
        self._records = state.records
        self._has_administrator = has_administrator
        self.revocations = Revocations()
        self.reconfiguration = Reconfiguration(parameters)
        self.trail = AuditTrail()
        self.administrators = Administrators(self._records.get(SystemRecord.ADMINISTRATORS) or b"")
        self.proposals = PendingCommands()

    def load(self) -> None:
        """Load the effects of earlier admin commands from the replicated state."""
        self.revocations.load(self._records, self._admission)
        self.reconfiguration.load(self._records)
        self.trail.load(self._records)
        self.administrators = Administrators(self._records.get(SystemRecord.ADMINISTRATORS) or b"")
        self.proposals.load(self._records)

    def execute(self, request: Authenticated[Request], by: Issuer, at: BatchTime) -> CommandResult:
        """Apply the admin command in a request, or execute a request about proposals."""
        kind, command = request.message.kind, request.message.operations[0]
        if kind is RequestKind.PROPOSAL:
            try:
                return self._execute_proposal_request(request, by, at)
            except OperationRefused as error:
                return CommandResult(encode_error(error.code, error.message))
        if self.administrators.threshold and not self._is_read_only(kind, command):
            return CommandResult(_NEEDS_APPROVAL)
        if kind is RequestKind.ADMISSION:
            appointed = self._admission.appointed(command, time_ns=at.wall_ns)
            if appointed is None:  # otherwise any client could become the only administrator
                return CommandResult(_NOT_APPOINTED)
            command = appointed
        return self.apply(kind, command, by, seq=at.seq, time_ns=at.wall_ns)

    def may_upgrade(self, client: Issuer) -> bool:
        """Whether the client may issue an upgrade, or propose an upgrade where several administrators decide."""
        if self.administrators.threshold:
            return self.administrators.decides(client.name, client.key)
        return self._state.may_change_rights(client.name, is_administrator=client.is_administrator)

    def _is_read_only(self, kind: RequestKind, command: bytes) -> bool:
        """Whether a request changes nothing, and so needs no approval."""
        return kind is RequestKind.AUDIT or (kind is RequestKind.RIGHTS and command == encode_access_command("show"))

    def _execute_proposal_request(self, request: Authenticated[Request], by: Issuer, at: BatchTime) -> CommandResult:
        """An administrator proposes, approves, withdraws, or asks for all proposals.  Raises OperationRefused."""
        deciding, proposals, records = self.administrators, self.proposals, self._records
        words = decode(request.message.operations[0])
        if not deciding.decides(by.name, by.key):
            if words == ["show"]:  # every client may know the administrators
                return CommandResult(encode_ok(encode_proposals(at.clock_ns, deciding.without_clients(), ())))
            if not deciding.threshold:
                return CommandResult(_ONE_ADMINISTRATOR)
            raise OperationRefused("permission_denied", f"{by.name} is none of the administrators who decide together")
        if len(request.message.operations) > 1:
            raise OperationRefused("bad_operation", "a request about proposals has one operation")
        match words:
            case ["show"]:
                answer = encode_proposals(at.clock_ns, deciding, proposals)
                return CommandResult(encode_ok(answer))
            case ["withdraw", bytes(digest)]:
                proposal = proposals.find(digest, time_ns=at.clock_ns)
                if proposal.proposer != by.name:
                    raise OperationRefused("permission_denied", f"only {proposal.proposer} withdraws this proposal")
                proposals.close(proposal, _WITHDRAWN, records)
            case ["approve", bytes(digest)]:
                proposal = proposals.find(digest, time_ns=at.clock_ns)
                proposals.approve(proposal, request, by.name, records)
            case ["propose", int(kind), bytes(command), int(valid_ns)]:
                if kind == RequestKind.ADMISSION:
                    deciding.changed(command)  # a command that can never be applied is refused at once
                proposal = PendingCommand.new(kind, command, by.name, now_ns=at.clock_ns, valid_ns=valid_ns)
                proposals.propose(proposal, request, records)
            case _:
                raise OperationRefused("bad_operation", "this is no request about proposals")
        work = 0
        if not proposal.outcome and len(proposal.approvals) >= deciding.threshold:
            work = self._apply_approved(proposal, at)
        answer = encode_proposals(at.clock_ns, self.administrators.without_clients(), [proposal])
        return CommandResult(encode_ok(answer), work)

    def _apply_approved(self, proposal: PendingCommand, at: BatchTime) -> int:
        """Returns the work."""
        deciding, name = self.administrators, proposal.proposer
        others = tuple([other for other in proposal.approvals if other != name])
        by = Issuer(deciding.deciding[name], name, is_administrator=True, approved_by=others)
        done = self.apply(proposal.kind, proposal.command, by, seq=at.seq, time_ns=at.wall_ns)
        self.proposals.close(proposal, done.result, self._records)
        if self.administrators.deciding != deciding.deciding or self.administrators.threshold != deciding.threshold:
            self.proposals.on_administrators_changed(self.administrators, proposal, self._records)
        return done.work

    def apply(self, kind: RequestKind, command: bytes, by: Issuer, *, seq: Seq, time_ns: int) -> CommandResult:
        """Apply one admin command in batch ``seq``.  ``time_ns``: the wall clock of the batch's primary."""
        done = self._execute(kind, command, by, seq, time_ns)
        if done.change:
            self.trail.add(
                kind,
                done.change,
                by=by.name,
                approved_by=by.approved_by,
                time_ns=time_ns,
                records=self._records,
            )
        return done

    def _execute(self, kind: RequestKind, command: bytes, by: Issuer, seq: Seq, time_ns: int) -> CommandResult:
        if kind is RequestKind.AUDIT:
            return self._read_audit_trail(command, by, time_ns)
        if kind is RequestKind.REVOKE:
            return self._revoke(command)
        if kind is RequestKind.UPGRADE:
            return self._upgrade(command, by)
        if kind is RequestKind.CHANGE_REPLICA:
            return self._change_replica(command, seq, time_ns)
        if kind is RequestKind.ADMISSION:
            return self._admit(command, by)
        invariant(kind is RequestKind.RIGHTS, f"{kind!r} is no kind of admin command")
        return self._change_rights(command, by)

    def _revoke(self, command: bytes) -> CommandResult:
        """Take over the CA's list of revoked certificates, from any client; the answer is the list that counts now."""
        listed = self._admission.revoked(command)
        before = self.revocations.serials
        if listed is not None:
            self.revocations.replace(command, listed, self._records)
        result = _NO_REVOCATIONS if listed is None else encode_ok(self.revocations.encoded)
        added = sorted(self.revocations.serials - before)
        return CommandResult(
            result,
            _REVOCATION_WORK * len(command),
            pack_strict([bytes_of(serial) for serial in added]) if added else b"",
        )

    def _upgrade(self, command: bytes, by: Issuer) -> CommandResult:
        before = str(self._state.versions).encode()
        result = self._state.upgrade(command, client_name=self._principal(by), is_administrator=by.is_administrator)
        return CommandResult(result, change=command if result == encode_ok(command) != encode_ok(before) else b"")

    def _change_replica(self, command: bytes, seq: Seq, time_ns: int) -> CommandResult:
        """Apply the CA's command, from any client; the answer is the last sequence number of the epoch."""
        if not self._admission.changes_replica(command, time_ns=time_ns):
            return CommandResult(_NO_CHANGE)
        last_seq = self.reconfiguration.change_replica(command, seq, self._records)
        return (
            CommandResult(_CHANGING)
            if last_seq is None
            else CommandResult(encode_ok(last_seq.to_bytes(8, "big")), change=command)
        )

    def _admit(self, command: bytes, by: Issuer) -> CommandResult:
        """Change the admitted clients or the administrators."""
        try:
            after = self.administrators.changed(command)
            if after.deciding != self.administrators.deciding or after.threshold != self.administrators.threshold:
                self._require_known_keys(after, by)
        except OperationRefused as error:
            return CommandResult(encode_error(error.code, error.message))
        self.administrators = after
        self._records.put(SystemRecord.ADMINISTRATORS, self.administrators.record)
        return CommandResult(encode_ok(b""), change=command)

    def _require_known_keys(self, after: Administrators, by: Issuer) -> None:
        """Raise OperationRefused if too few of the next administrators are known to hold their keys.

        A wrong key could lock all administrators out for good.  A session proves that an administrator holds the key.
        An administrator that signed the change knows its own next key.
        """
        signers = (by.name, *by.approved_by) if self.administrators.threshold else ()
        able = [name for name, key in after.deciding.items() if name in signers or self._has_administrator(name, key)]
        if len(able) < after.threshold:
            raise OperationRefused(
                "locked_out",
                f"it would take {after.threshold} of them, and {len(able)} have connected with these keys so far: let "
                "more of them connect first",
            )

    def _principal(self, by: Issuer) -> str:
        """The name against which access control checks the issuer's admin commands."""
        return JOINT_ADMINISTRATORS if self.administrators.decides(by.name, by.key) else by.name

    def _change_rights(self, command: bytes, by: Issuer) -> CommandResult:
        before = self._records.get(SystemRecord.ACCESS_CONTROL)
        result = self._state.change_rights(
            command, client_name=self._principal(by), is_administrator=by.is_administrator
        )
        is_changed = self._records.get(SystemRecord.ACCESS_CONTROL) != before
        return CommandResult(
            result, _ACCESS_CONTROL_WORK * max(len(command), len(result)), command if is_changed else b""
        )

    def _read_audit_trail(self, after: bytes, by: Issuer, time_ns: int) -> CommandResult:
        """Answer a query for the audit trail, if the client may change access control."""
        if not self._state.may_change_rights(self._principal(by), is_administrator=by.is_administrator):
            return CommandResult(_AUDIT_DENIED)
        return CommandResult(encode_ok(self.trail.after(int.from_bytes(after[:8]), time_ns=time_ns)))
