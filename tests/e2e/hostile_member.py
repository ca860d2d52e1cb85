"""Attacks by one member of four, using every key that it ever held.  Each attempt must fail."""

import asyncio
import contextlib
import re
import shutil
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from msgspec import structs

import bft
from bft.client.admin import BadResponse, inspect
from bft.client.identity import load_identity
from bft.common.codec import Limits, MessageType
from bft.common.config import Address, ClusterConfig, load_cluster
from bft.common.config.cards import Card
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.envelope import statement_in
from bft.common.proofs.receipt import Receipt, Voucher
from bft.errors import ExitCode
from bft.governance.pending_commands import CommandKind
from bft.governance.policy import Policy, PolicyChange
from bft.ops.directory import ADMINISTRATOR_KEY, local_epochs
from bft.ops.founding import new_cluster
from bft.ops.founding.certificates import add_identity
from bft.ops.founding.provisioning import MemberPlan, create_member
from bft.ops.governance.approvals import Administrator
from bft.ops.machines import launcher
from bft.protocol.messagepack import pack
from bft.protocol.messages import Request
from bft.protocol.rules.limits import PROPOSALS_PER_MEMBER_MAX
from bft.storage.directory import begin
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Certificate, Role
from bft_crypto.digests import sha256
from bft_crypto.key_files import open_key
from bft_crypto.keys import PrivateKey
from tests.helpers.processes.cluster import ProcessCluster


@dataclass(frozen=True)
class HostileMember:
    own: Path  # the member's directory, named after the member
    retired: tuple[Path, ...]  # the member's earlier directories
    victim: Path  # another member's directory; no attack uses a secret from there
    scratch: Path

    @property
    def cluster(self) -> ClusterConfig:
        return local_epochs(self.own).current

    def bft(self, *words: str | Path, code: int = 0) -> str:
        return ProcessCluster(self.own).bft(*words, code=code)

    def victim_is_served(self) -> None:
        key, value = f"{self.victim.name}/secret", f"not for {self.own.name}"
        self.bft("kv", "put", key, value, "--cluster", self.victim)
        printed = self.bft("kv", "get", key, "--cluster", self.victim)
        # The command also prints the warnings of the other clients in this process, which may name only the liar.
        accusation = rf"replica \d+ of epoch \d+ \({self.own.name}\) sent a result .*\n"
        assert re.sub(accusation, "", printed) == value, printed

    def exceeds_its_rights(self) -> None:
        key = f"{self.victim.name}/secret".encode()

        async def attempt(identity: str) -> None:
            async with bft.connect(self.own, identity=identity) as client:
                hidden = client.txn(compare=[bft.Compare.value(key, "==", b"guess")], then=[])
                for call in (client.put(key, b"1"), client.delete(key), client.get(key), client.range(), hidden):
                    with pytest.raises(bft.ApplicationError, match="not allowed to"):
                        await call

        for identity in ("default", "admin"):
            asyncio.run(attempt(identity))

    def passes_as_another(self) -> None:
        """Try certificates in the victim's name from each of the member's CAs, and its own retired certificates."""
        forged = []
        for number, held in enumerate((self.own, *self.retired)):
            authority = CertificateAuthority.load(held / "ca")
            public = structs.replace(authority.public, member=self.victim.name)
            lying = replace(authority, public=public, _directory=self.scratch)  # its list has the true name
            forged.append(add_identity(self.scratch / f"forged-{number}", lying, "admin", Role.ADMIN, days=1))

        for replica in range(4):
            asyncio.run(inspect(self.cluster, replica, load_identity(self.own / "clients" / "admin")))
            for identity in (*forged, *[held / "clients" / "admin" for held in self.retired]):
                with pytest.raises((BadResponse, OSError)):
                    asyncio.run(inspect(self.cluster, replica, load_identity(identity)))

    def revokes_anothers_client(self) -> None:
        """The member's replica sees the serial number."""
        serial = Certificate.from_pem((self.victim / "clients" / "default" / "client.crt").read_bytes()).serial
        assert ": 1 of " in self.bft("ca", "revoke", self.own, "--serial", f"{serial:x}")
        self.victim_is_served()

    def forges_a_receipt(self) -> None:
        """Try to make the member's own write look like the victim's."""
        file = self.scratch / "receipt"
        self.bft("kv", "put", f"{self.own.name}/debt", "0", "--cluster", self.own, "--receipt", file)
        cluster, claim = self.cluster, replace(Receipt.load(file), name=f"{self.victim.name}/default")
        request = statement_in(MessageType.REQUEST, claim.request, Limits.of(cluster.parameters), Request)
        root = sha256(b"\0" + claim._outcome(request).leaf)

        def signed_by(*signers: tuple[int, PrivateKey]) -> Receipt:
            vouchers = []
            for replica, key in sorted(signers, key=lambda signer: signer[0]):
                payload = pack((0, claim.seq, root, replica))
                signature = key.sign(cluster.domain.signing_input(MessageType.BATCH_RESULT, payload))
                vouchers.append(Voucher(payload, signature, 0, b""))
            return replace(claim, vouchers=tuple(vouchers))

        own, accomplice = (
            (cluster.replica_keys.index(key.public.raw), key) for key in map(_replica_key, (self.own, self.victim))
        )
        first = load_cluster(self.own)
        assert signed_by(own, accomplice).verify(first).name == claim.name  # only the second key is missing
        keys = [_replica_key(held) for held in (self.own, *self.retired)]
        for forgery in (signed_by(own), *[signed_by(own, (replica, key)) for replica in range(4) for key in keys]):
            with pytest.raises(bft.VerificationFailed):
                forgery.verify(first)

    def locks_another_out(self) -> None:
        """Make harmful proposals, approve with every key, exhaust the proposal limit, and reject the victim's."""
        plan = MemberPlan(name=self.victim.name, replicas=1)
        card: Card = create_member(self.scratch / "false-card", plan)[0]
        leader = next(entry.id for entry in self.cluster.replicas if entry.member == self.own.name)
        changes = MemberChange(1), MemberChange(3, leader, card=card), MemberChange(3, 0, self.victim.name)

        async def attempt() -> None:
            async with Administrator.open(self.own) as own, Administrator.open(self.victim) as victim:
                epoch, policy = own.cluster.epoch, await victim.admin.policy()
                everything = PolicyChange(policy.revision, (("access-control",),), ()).encode()
                commands = [(CommandKind.MEMBERS, change.encode()) for change in changes]
                commands += [(CommandKind.POLICY, everything)] * (PROPOSALS_PER_MEMBER_MAX - len(commands))
                proposals = [await own.admin.propose(*command, own.key) for command in commands]
                for proposal in proposals[: len(changes) + 1]:
                    assert list((await own.approve(proposal)).approvals) == [self.own.name]
                    for held in (self.scratch / "false-card", *self.retired):
                        with pytest.raises(bft.ApplicationError, match="not signed with"):
                            await own.admin.approve(proposal, open_key(held / ADMINISTRATOR_KEY))
                theirs = await victim.propose(CommandKind.MEMBERS, MemberChange(3, 0, self.own.name).encode())
                assert not (await own.admin.reject(theirs, own.key)).outcome
                await victim.admin.reject(theirs, victim.key)
                await asyncio.gather(*[own.admin.reject(each, own.key) for each in proposals])  # all are still open
                assert (victim.cluster.epoch, await victim.admin.policy()) == (epoch, policy)

        asyncio.run(attempt())

    def stops_the_cluster(self) -> None:
        """The member's replica lies, and then stays offline."""
        number = self.cluster.replica_keys.index(_replica_key(self.own).public.raw)
        for behaviour in ("equivocate_split", "lying_replies"):
            self.bft("cluster", "down", self.own)
            self.bft("cluster", "up", self.own, "--behaviour", f"{number}={behaviour}")
            self.victim_is_served()
        self.bft("cluster", "down", self.own)
        self.victim_is_served()

    def misleads_a_new_client(self) -> None:
        """The member's first replica answers alone, and then proves a change that only the member approved."""
        key, first = f"{self.victim.name}/secret", load_cluster(self.own)
        nowhere = [  # the client reaches only the impostor
            entry if entry.member == self.own.name else structs.replace(entry, client=Address("127.0.0.1", 1))
            for entry in first.replicas
        ]

        def read(cluster: ClusterConfig, *options: str, code: int = 0) -> str:
            file = self.scratch / "first.toml"
            file.write_text(cluster.dump())
            file.with_suffix(".epochs").unlink(missing_ok=True)
            identity = self.victim / "clients" / "default"
            return self.bft("kv", "get", key, "--cluster", file, "--as", identity, *options, code=code)

        def is_not_misled() -> None:
            assert read(first) == f"not for {self.own.name}"
            read(replace(first, replicas=tuple(nowhere)), "--timeout", "3", code=ExitCode.UNAVAILABLE)

        with self._impostor(first) as impostor:
            self.bft("kv", "put", key, "a lie", "--cluster", impostor)
            assert read(load_cluster(impostor)) == "a lie"  # only the first cluster.toml protects the client
            is_not_misled()
            assert "epoch 1" in self.bft("member", "threshold", "1", "--cluster", impostor)
            is_not_misled()
            assert not (self.scratch / "first.epochs").exists()

    @contextlib.contextmanager
    def _impostor(self, first: ClusterConfig) -> Iterator[Path]:
        """A cluster with the real id, whose only replica and only approver use the member's first keys."""
        directory = self.retired[0]
        (replica,) = directory.glob("replica-*")
        alone = replace(
            first,
            replicas=tuple([structs.replace(entry, id=0) for entry in first.replicas if entry.member == self.own.name]),
            parameters=replace(first.parameters, n=1),
            threshold=1,
            policy=Policy(),
        )
        shutil.rmtree(replica / "data")
        (replica / "first-start.done").unlink()
        begin(replica)
        new_cluster.settle(replica, 0, alone.dump().encode())
        (directory / "cluster.toml").write_text(alone.dump())
        (directory / "cluster.epochs").unlink(missing_ok=True)
        self.bft("cluster", "up", directory)
        yield directory
        launcher.stop([replica], grace_s=2.0)


def _replica_key(directory: Path) -> PrivateKey:
    (file,) = directory.glob("replica-*/replica.key")
    return PrivateKey.load(file)
