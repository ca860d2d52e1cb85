"""Ways to weaken the protocol; each must be caught by a test or by the simulator."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Mutant:
    """One edit of one file: `old`, which occurs there exactly once, becomes `new`."""

    name: str
    path: str
    old: str
    new: str


_ASN1 = "crypto/bft_crypto/asn1.py"
_CERTIFICATES = "crypto/bft_crypto/certificates.py"
_REVOCATION_LIST = "crypto/bft_crypto/revocation.py"
_CLOCK = "bft/consensus/clock.py"
_ORDERING = "bft/consensus/ordering.py"
_EARLY_REPLIES = "bft/consensus/early_replies.py"
_LATE_VOTES = "bft/consensus/late_votes.py"
_COLLECTOR = "bft/client/protocol/collector.py"
_EVIDENCE = "bft/consensus/evidence.py"
_AMNESIA = "bft/consensus/recovery/amnesia.py"
_NEW_VIEW = "bft/consensus/new_view.py"
_QUORUM = "bft/protocol/quorum.py"
_CONTEXT = "bft/consensus/context.py"
_REPLICA = "bft/consensus/replica.py"
_EMPTY_BATCHES = "bft/consensus/liveness/empty_batches.py"
_RECOVERY = "bft/consensus/recovery/restart.py"
_CHECKPOINTS = "bft/consensus/checkpoints.py"
_READ_COLLECTOR = "bft/client/protocol/read_collector.py"
_SESSIONS = "bft/execution/sessions.py"
_EXECUTOR = "bft/execution/executor.py"
_ADMIN_COMMANDS = "bft/governance/admin_commands.py"
_CHANGES = "bft/common/proofs/changes.py"
_ROLL_CALL = "bft/governance/roll_call.py"
_PENDING_COMMANDS = "bft/governance/pending_commands.py"
_PROPOSAL_STORE = "bft/governance/proposal_store.py"
_REVOCATIONS = "bft/governance/revocations.py"
_VIEW_CHANGE = "bft/consensus/view_change.py"
_TRANSFER = "bft/consensus/recovery/state_transfer.py"
_LEADERSHIP_TRANSFER = "bft/consensus/liveness/leadership_transfer.py"
_RESIGNATION = "bft/consensus/liveness/resignation.py"
_RETRANSMISSION = "bft/consensus/recovery/retransmission.py"
_REQUEST_POOL = "bft/consensus/scheduling/request_pool.py"
_ADMISSION = "bft/consensus/scheduling/admission.py"
_BATCHER = "bft/consensus/scheduling/batcher.py"
_PENDING_REQUESTS = "bft/consensus/liveness/pending_requests.py"
_REQUEST_TIMERS = "bft/consensus/liveness/request_timers.py"
_SUSPICION = "bft/consensus/liveness/suspicion.py"
_REJOIN_HELP = "bft/consensus/recovery/rejoin_help.py"
_COMPLAINTS = "bft/consensus/liveness/complaints.py"
_RATION = "bft/protocol/ration.py"
_TERMS = "bft/consensus/liveness/terms.py"
_POLICY = "bft/governance/policy.py"
_IN_FORCE = "bft/execution/in_force.py"
_RUNNING_RELEASE = "bft/execution/running_release.py"
_OPERATIONS = "bft/execution/operations.py"
_READS = "bft/execution/reads.py"
_REQUEST_BUDGET = "bft/execution/request_budget.py"
_WORKSPACE = "bft/execution/workspace.py"
_STATE = "bft/execution/replicated_state.py"
_KEY_VALUE = "bft/kv/service.py"
_KEY_VALUE_TABLE = "bft/kv/table.py"
_HISTORY = "bft/kv/history.py"
_HISTORY_WRITER = "bft/kv/history_writer.py"
_EXPIRY = "bft/kv/expiry.py"
_TRANSACTIONS = "bft/kv/transactions.py"
_KEY_SPACE = "bft/state/keyspace.py"
_GRANTS = "bft/protocol/contract/grants.py"
_QUOTAS = "bft/state/quotas.py"
_PERMISSIONS = "bft/kv/permissions.py"
_BLOCKS = "bft/state/blocks.py"
_WORKING_TREE = "bft/state/working_tree.py"
_SNAPSHOT = "bft/state/snapshot.py"
_MERKLE_PROOF = "bft/state/merkle_proof.py"
_GARBAGE = "bft/state/garbage.py"
_REMNANTS = "bft/state/remnants.py"
_SCRUB = "bft/state/scrub.py"
_STATE_SYNC = "bft/state/transfer.py"
_STORE = "bft/state/store.py"
_RECENT_RESULTS = "bft/storage/recent_results.py"
_CALL_STACK = "bft/protocol/contract/call_stack.py"
_EXAMINATION = "bft/replica/monitoring/examination.py"
_BLOCK_FILE = "bft/storage/block_file.py"
_BLOCK_FORMAT = "bft/storage/block_format.py"
_SAVES = "bft/replica/rounds/saves.py"
_ACCOUNTS = "bft/replica/rounds/accounts.py"
_ANSWERS = "bft/replica/rounds/answers.py"
_WATCHES = "bft/replica/rounds/watches.py"
_CONNECTIONS = "bft/replica/rounds/connections.py"
_GREETING = "bft/common/net/greeting.py"
_OUTGOING = "bft/replica/rounds/outgoing.py"
_ROUNDS = "bft/replica/rounds/rounds.py"
_STRANGERS = "bft/common/net/strangers.py"
_TURNS = "bft/replica/rounds/turns.py"
_CONNECTION = "bft/common/net/connection.py"
_SPLITTER = "bft/common/codec/splitter.py"
_WIRE_VERSIONS = "bft/common/codec/versions.py"
_FLAT = "bft/common/codec/flat.py"
_DISK_GUARD = "bft/consensus/scheduling/disk_guard.py"

#: Bugs that this project really had, put back.  `make mutants-sim` measures how soon the dense search finds each.
KNOWN_BUGS: tuple[Mutant, ...] = (
    Mutant(
        "clock: a reading that is held back costs a vote",
        _CLOCK,
        "        return not self._ahead_ns(reading_ns)\n",
        "        return not self._ahead_ns(reading_ns) and self.read_ns() - reading_ns <= self._lag_max_ns\n",
    ),
    Mutant(
        "clock: a replica without the state votes for any reading",
        _REPLICA,
        "return self._ordering.count_votes(seq, batch.digest) >= self.quorums.weak",
        "return True",
    ),
    Mutant(
        "slow primary: a backup leaves the view alone",
        _REPLICA,
        "elif cause := self._complaints.cause_to_leave:",
        "elif cause := self._complaints.cause_to_leave or self._reason_to_complain():",
    ),
    Mutant(
        "catch-up: fetched batches pass the high watermark",
        _REPLICA,
        "high = self._ordering.log.high",
        "high = math.inf",
    ),
    Mutant(
        "view change: one that was granted for a peer outlives its view",
        _REPLICA,
        "self._requested_view_change = None  # granted",
        "pass  # granted",
    ),
    Mutant(
        "view change: an old NEW-VIEW stops a replica that has fetched later batches",
        _REPLICA,
        "certified.commits[0].message.view >= new_view.view,",
        "False,",
    ),
)

MUTANTS = (
    *KNOWN_BUGS,
    Mutant(
        "clock: the primary's own vote is not checked",
        _REPLICA,
        "return self._clock.is_safe(self._clock.propose_ns(), self._ordering.next_seq)",
        "return True",
    ),
    Mutant(
        "clock: a checkpoint's batch does not adjust the clock",
        _REPLICA,
        "        self._clock.on_executed(batch)\n",
        "        if seq % self._context.parameters.checkpoint_interval:\n            self._clock.on_executed(batch)\n",
    ),
    Mutant(
        "clock: a primary without the state proposes",
        _REPLICA,
        "self._clock.is_learning or self._lacks_state",
        "self._clock.is_learning",
    ),
    Mutant(
        "clock: an old reading sets the clock back",
        _CLOCK,
        "self._count_from(self._execution.executor.time_ns)",
        "self._offset_ns = batch.clock_ns - self._context.now_ns",
    ),
    Mutant("clock: the primary follows peers that were set back", _CLOCK, " if offset_ns >= least_ns]", "]"),
    Mutant(
        "clock: a primary is blamed for the one before",
        _CLOCK,
        " or self._execution.last_executed < self._inherited_until",
        "",
    ),
    Mutant(
        "clock: nobody complains of a clock that is held back",
        _REPLICA,
        "if self.active and self._clock.is_held_back:",
        "if False:",
    ),
    Mutant(
        "complaints: f + 1 end the view",
        _COMPLAINTS,
        ">= self._context.quorums.quorum",
        ">= self._context.quorums.weak",
    ),
    Mutant("complaints: a single one is joined", _COMPLAINTS, ">= self._context.quorums.weak:", ">= 1:"),
    Mutant(
        "complaints: nobody joins",
        _COMPLAINTS,
        "len(complainers - {self._context.id}) >= self._context.quorums.weak",
        "False",
    ),
    Mutant("complaints: none lapses", _COMPLAINTS, " if self._context.now_ns < self._latest[replica].lapses_ns", ""),
    Mutant("complaints: one sustains itself", _COMPLAINTS, "complainers - {self._context.id}", "complainers"),
    Mutant("complaints: none is repeated", _REPLICA, "complain_if_due(repeat=True)", "complain_if_due()"),
    Mutant(
        "complaints: a lapsed one is not repeated for a peer that left",
        _COMPLAINTS,
        "if self._context.id in complainers and self._view_changes.in_higher_views():",
        "if False:",
    ),
    Mutant(
        "complaints: they lapse although a peer has left",
        _COMPLAINTS,
        "return found.union(departed)",
        "return {r for r in found if self._context.now_ns < self._latest[r].lapses_ns}.union(departed)",
    ),
    Mutant(
        "complaints: a clock stays held back",
        "bft/consensus/clock.py",
        "self.is_held_back = now_ns",
        "self.is_held_back |= now_ns",
    ),
    Mutant("dead primary: nobody complains", _REPLICA, "if self.primary in self._unreachable:", "if False:"),
    Mutant(
        "dead primary: a dead backup counts too",
        _REPLICA,
        "if self.primary in self._unreachable:",
        "if self._unreachable:",
    ),
    Mutant("dead primary: it stays dead after it has reconnected", _REPLICA, "self._unreachable.discard(peer)", "pass"),
    Mutant(
        "dead primary: it need never have been dialled",
        "bft/replica/rounds/connections.py",
        "            self._lost.add(peer)",
        "        self._lost.add(peer)",
    ),
    Mutant(
        "short new view: the primary uses a VIEW-CHANGE that only it holds",
        "bft/consensus/view_change.py",
        "self.acks.usable(self._votes_for_current_view())",
        "self._votes_for_current_view()",
    ),
    Mutant(
        "short new view: an acknowledgement outlasts its sender's view change",
        "bft/consensus/view_change_acks.py",
        "(status.active or status.view != ack.view)",
        "False",
    ),
    Mutant(
        "short new view: the signature is not verified",
        "bft/authenticator.py",
        "self._verify(((MessageType.NEW_VIEW, statement), *decoded.claims))",
        "self._verify(decoded.claims)",
    ),
    Mutant("a quorum is f + 1", _QUORUM, "quorum=(n + f + 2) // 2", "quorum=f + 1"),
    Mutant("a quorum is one less", _QUORUM, "quorum=(n + f + 2) // 2", "quorum=(n + f) // 2"),
    Mutant("one signer fills a certificate", _QUORUM, "valid = len(set(seen)) == len(seen) and", "valid ="),
    Mutant(
        "prepared needs no other backup",
        _ORDERING,
        "1 + len(slot.prepares) >= quorum and not self._context.recovering:\n"
        "            prepares = slot.matching_prepares(digest)\n"
        "            if 1 + len(prepares) >= quorum:",
        "1 + len(slot.prepares) >= 2 and not self._context.recovering:\n"
        "            prepares = slot.matching_prepares(digest)\n"
        "            if 1 + len(prepares) >= 2:",
    ),
    Mutant(
        "COMMITs for other digests count",
        _ORDERING,
        "commits = slot.matching_commits(digest)",
        "commits = list(slot.commits.values())",
    ),
    Mutant(
        "committed at f + 1",
        _ORDERING,
        "if slot.certified is None and len(slot.commits) >= quorum:\n"
        "            commits = slot.matching_commits(digest)\n"
        "            if len(commits) >= quorum:",
        "if slot.certified is None and len(slot.commits) >= 2:\n"
        "            commits = slot.matching_commits(digest)\n"
        "            if len(commits) >= 2:",
    ),
    Mutant(
        "PREPARE without looking at the batch's digest",
        _REPLICA,
        "if batch.digest != header.digest:",
        "if not batch.requests:",
    ),
    Mutant(
        "a second header is taken as well",
        _REPLICA,
        "if proof := self._ordering.contradiction_with(proposal.header):\n"
        "            self._context.accuse(sender, proposal, proof)\n            return\n",
        "if self._ordering.contradiction_with(proposal.header):\n"
        "            self._ordering.log.slot(header.seq).leave_view()\n",
    ),
    Mutant(
        "conflicting headers in PREPAREs go unnoticed",
        _ORDERING,
        "        elif proof := _contradiction_with(slot, prepare.header):\n",
        "        elif proof := None:\n",
    ),
    Mutant(
        "equivocation goes unnoticed",
        _EVIDENCE,
        "return _position(first) == _position(second) and _claim(first) != _claim(second)",
        "return False",
    ),
    Mutant(
        "repetition is evidence",
        _EVIDENCE,
        "return _position(first) == _position(second) and _claim(first) != _claim(second)",
        "return _position(first) == _position(second)",
    ),
    Mutant(
        "no high watermark",
        _REPLICA,
        "if view > current.view or not current.active or seq > log.high:",
        "if view > current.view or not current.active:",
    ),
    Mutant(
        "any connection sends anyone's PREPARE",
        _REPLICA,
        "Authenticated[Commit]) -> bool:\n        if vote.message.replica != sender:",
        "Authenticated[Commit]) -> bool:\n"
        "        if vote.message.replica != sender and isinstance(vote.message, Commit):",
    ),
    Mutant(
        "any connection sends anyone's COMMIT",
        _REPLICA,
        "Authenticated[Commit]) -> bool:\n        if vote.message.replica != sender:",
        "Authenticated[Commit]) -> bool:\n"
        "        if vote.message.replica != sender and isinstance(vote.message, Prepare):",
    ),
    Mutant(
        "in a view change the old view goes on",
        _REPLICA,
        "if view > current.view or not current.active or seq",
        "if view > current.view or seq",
    ),
    Mutant(
        "a missing body is replaced by null",
        _ORDERING,
        "            if body is not None:\n                self._accept_body(slot, body)",
        "            self._accept_body(slot, body or Batch(0, ()))",
    ),
    Mutant(
        "the new view ignores prepared certificates",
        _NEW_VIEW,
        "        for certificate in view_change.prepared:",
        "        for certificate in ():",
    ),
    Mutant(
        "a primary begins with batches that nobody holds",
        _NEW_VIEW,
        "lacking = {(seq, digest) for seq, digest in proposed if not has_body(seq, digest)}",
        "lacking: set[tuple[Seq, Digest]] = set()",
    ),
    Mutant(
        "the body of a prepared batch is forgotten",
        "bft/consensus/message_log.py",
        "for batch in (self.batch, self.prepared_batch, self.earlier, committed)",
        "for batch in (self.batch, self.earlier, committed)",
    ),
    Mutant("the lowest prepared view wins", _NEW_VIEW, "certificate.view > best.view", "certificate.view < best.view"),
    Mutant("the lowest checkpoint starts a view", _NEW_VIEW, "return max((v.stable", "return min((v.stable"),
    Mutant(
        "a NEW-VIEW is believed",
        _NEW_VIEW,
        "and [p.message for p in new_view.pre_prepares] == headers(new_view.view, view_changes, quorums)",
        "",
    ),
    Mutant(
        "prepared claims are believed",
        _NEW_VIEW,
        "c.view < view_change.view and quorums.proves_prepared(c)",
        "c.view < view_change.view",
    ),
    Mutant(
        "one VIEW-CHANGE moves everybody",
        _VIEW_CHANGE,
        "if len(higher) >= self._context.quorums.weak else None",
        "if higher else None",
    ),
    Mutant("joins the largest view", _VIEW_CHANGE, "return min(higher)", "return max(higher)"),
    Mutant(
        "views that an idle cluster leaves make timeouts longer",
        _SUSPICION,
        "(self._has_waited(part=2) and not self._was_calm)",
        "not self._was_calm",
    ),
    Mutant(
        "a view that was calm for a moment was long enough",
        _SUSPICION,
        "elif now_ns >= self._calm_since_ns + self.request_timeout_ns:",
        "else:",
    ),
    Mutant("timeouts never grow", _SUSPICION, "min(self._doublings + 1, ", "min(self._doublings, "),
    Mutant(
        "VIEW-CHANGE is sent once",
        _RETRANSMISSION,
        "self._context.send(peer, own)",
        "pass",
    ),
    Mutant(
        "VIEW-CHANGE is never repeated",
        _VIEW_CHANGE,
        "        self.own = self._context.sign(ViewChange(view, stable, prepared, self._context.id))\n"
        "        self._votes[self._context.id] = self.own\n",
        "        own = self._context.sign(ViewChange(view, stable, prepared, self._context.id))\n"
        "        self._votes[self._context.id] = own\n"
        "        self._context.persist(effects.LeftView(own))\n"
        "        self._context.broadcast(own)\n"
        "        self._context.note(effects.ViewChangeStarted(view, cause))\n"
        "        return\n",
    ),
    Mutant(
        "request timers run in a view change",
        _SUSPICION,
        "self._once_read(self._pending.timers.due_ns) if self._current.active else None",
        "self._once_read((due := self._pending.timers.due_ns) and due + (0 if self._current.active else "
        "self._current.view * self._context.parameters.request_timeout_ns // 32))",
    ),
    Mutant(
        "only proposed requests are timed",
        _REQUEST_TIMERS,
        "if request_id not in in_flight:",
        "if request_id not in in_flight:\n                    timer.due_ns = now_ns + timer.length_ns",
    ),
    Mutant(
        "an idle replica sends no STATUS",
        _REPLICA,
        "        self._context.broadcast(self._status())\n        self._complaints",
        "        if self._pending.pool:\n            self._context.broadcast(self._status())\n        self._complaints",
    ),
    Mutant(
        "a lagging replica catches up by batches only",
        _REPLICA,
        "if not asked and self.stable.seq > self.last_executed:",
        "if False:",
    ),
    Mutant("early messages are dropped", _REPLICA, "            self._early.keep(sender, message)\n", ""),
    Mutant(
        "the largest tenant's requests are never evicted",
        _ADMISSION,
        "if largest is None or pool.bytes_of[largest] <= wanted:",
        "if True:",
    ),
    Mutant("each batch begins with the same tenant", _BATCHER, "pool.queues.move_to_end(tenant)", "pass"),
    Mutant(
        "a full table forgets the least recently used",
        _SESSIONS,
        "evicted = self._eviction_victim()",
        "evicted = next(iter(self._by_id.values()))",
    ),
    Mutant(
        "a lost relay is not repeated",
        _REQUEST_TIMERS,
        "now_ns + timer.length_ns // _SENDS",
        "now_ns + timer.length_ns",
    ),
    Mutant(
        "a lost proposal is not repeated",
        _RETRANSMISSION,
        "self._context.send(peer, proposal)",
        "pass",
    ),
    Mutant(
        "NEW-VIEW is not sent",
        _RETRANSMISSION,
        "self._context.note(Send(peer, new_view, acks.held_by(peer, message.view)))",
        "pass",
    ),
    Mutant(
        "the VIEW-CHANGE is not persisted",
        _VIEW_CHANGE,
        "        self._context.persist(effects.LeftView(self.own))\n",
        "",
    ),
    Mutant(
        "the proposal is not persisted",
        _ORDERING,
        "        self._context.persist(accepted, is_late=self.late_votes.is_late(slot.seq))\n",
        "",
    ),
    Mutant(
        "the prepared certificate is not persisted",
        _ORDERING,
        "                self._context.persist(effects.Prepared(slot.prepared, commit))\n",
        "",
    ),
    Mutant(
        "stable at f + 1 checkpoints",
        _CHECKPOINTS,
        "            if len(votes_for_root) >= quorum:",
        "            if len(votes_for_root) >= 2:",
    ),
    Mutant(
        "checkpoints of different roots are one",
        _CHECKPOINTS,
        "by_root.setdefault(vote.message.root, [])",
        'by_root.setdefault(b"", [])',
    ),
    Mutant(
        "halt: the vote at the high watermark is not held back",
        _CHECKPOINTS,
        "not (self._gap or is_reserved)",
        "not self._gap",
    ),
    Mutant(
        "halt: a release is good for any root",
        _CHECKPOINTS,
        "(seq, self._roots[seq]) != self._released",
        "not self._released",
    ),
    Mutant(
        "halt: the held vote does not follow a stable checkpoint",
        _REPLICA,
        "        self._release_early()\n        self._vote_for_checkpoints()\n",
        "        self._release_early()\n",
    ),
    Mutant(
        "halt: the held vote does not follow a new view",
        _REPLICA,
        "        self._vote_for_checkpoints()  # the NEW-VIEW may have moved the high watermark\n",
        "",
    ),
    Mutant(
        "halt: a recovering replica casts a released vote",
        _REPLICA,
        "        if self._context.recovering:\n            return\n        for voted in",
        "        for voted in",
    ),
    Mutant(
        "halt: one member releases the vote of another",
        _ANSWERS,
        "if connection.remote.subject.member != self._process.member:",
        "if isinstance(order, Defragment) and connection.remote.subject.member != self._process.member:",
    ),
    Mutant(
        "halt: a root without a quorum is released",
        "bft/ops/running/halt.py",
        "        if agreeing < quorums.quorum:",
        "        if agreeing < quorums.weak:",
    ),
    Mutant(
        "truncation without a snapshot",
        _CHECKPOINTS,
        "covered = max(self._saved & self._certified, default=0)",
        "covered = max(self._certified, default=0)",
    ),
    Mutant(
        "a request executes as often as it is ordered",
        _SESSIONS,
        "if number <= contiguous or self.window >> (number - contiguous - 1) & 1:",
        "if number < 1:",
    ),
    Mutant("closed sessions are no part of the state", _SESSIONS, "in self._dirty_clients:", "in ():"),
    Mutant(
        "a later number censors earlier ones",
        _SESSIONS,
        "self.window |= 1 << (number - self.contiguous - 1)",
        "self.contiguous = max(self.contiguous, number)",
    ),
    Mutant(
        "sessions have no window",
        _SESSIONS,
        "if number > contiguous + window_size and",
        "if False and",
    ),
    Mutant("sessions are not part of the state", _EXECUTOR, "        self.sessions.flush(self.state.records)\n", ""),
    Mutant(
        "the agreed clock may run backwards",
        _EXECUTOR,
        "return max(self.time_ns + 1, batch.clock_ns),",
        "return batch.clock_ns,",
    ),
    Mutant(
        "any clock is good enough",
        _REPLICA,
        "if abs(batch.time_ns - self._context.wall_ns) > parameters.clock_bound_ns:",
        "if False:",
    ),
    Mutant("any reading of the agreed clock is good enough", _REPLICA, "else Rejection.AHEAD", "else _Verdict.VOTE"),
    Mutant(
        "a primary advances the agreed clock as it likes",
        _CLOCK,
        "max(0, reading_ns - self.read_ns() - _AHEAD_NS)",
        "0",
    ),
    Mutant(
        "the agreed clock may jump between batches that are in flight together",
        _CLOCK,
        "return (is_next or is_near) and",
        "return",
    ),
    Mutant(
        "a clock that was held back may jump", _CLOCK, "min(self.read_ns(), clock_ns + _COMMIT_NS)", "self.read_ns()"
    ),
    Mutant(
        "a restart forgets that the last reading was ahead",
        _CLOCK,
        "executor.time_ns - _AHEAD_NS - now_ns",
        "executor.time_ns - now_ns",
    ),
    Mutant(
        "work that is always due gets empty batches at full speed", _CLOCK, "time_ns + EMPTY_BATCH_GAP_NS", "time_ns"
    ),
    Mutant(
        "one peer tells how late it is",
        _CLOCK,
        "self._context.quorums\n        if len(as_far)",
        "self._context.quorums.of(1)\n        if len(as_far)",
    ),
    Mutant(
        "the timer stops at the pre-prepare",
        _REPLICA,
        "        self._ordering.accept(proposal, may_vote=may_vote)\n",
        "        self._ordering.accept(proposal, may_vote=may_vote)\n"
        "        self._pending.timers.stop([request.message.id for request in batch.requests])\n",
    ),
    Mutant(
        "uncertified batches are executed",
        _TRANSFER,
        "if not certified.commits or not self._context.quorums.proves_committed(certified):",
        "if not certified.commits:",
    ),
    Mutant(
        "state nodes are believed",
        "bft/execution/state_fetch.py",
        "return self._sync is not None and self._sync[1].accept(name, block)",
        "return self._sync is not None and (self._sync[1].accept(name, block) or True)",
    ),
    Mutant(
        "statements that no handler uses convict nobody",
        _REPLICA,
        "for evidence in self._equivocation.observe(message, sender):",
        "for evidence in ():",
    ),
    Mutant(
        "a COMMIT may be hidden by a VIEW-CHANGE",
        _EVIDENCE,
        "        return _hides(second, first)\n",
        "        return False\n",
    ),
    Mutant(
        "a VIEW-CHANGE that shows the COMMIT's batch is evidence",
        _EVIDENCE,
        "    if shown is None or shown.view < committed.view:",
        "    if shown is None or shown.view <= committed.view:",
    ),
    Mutant(
        "a VIEW-CHANGE past the COMMIT's checkpoint is evidence",
        _EVIDENCE,
        " or left.stable.seq >= committed.seq:",
        ":",
    ),
    Mutant(
        "no peer is sent missing proofs", _RETRANSMISSION, "if proof is not None:", "if proof is not None and False:"
    ),
    Mutant(
        "the digest of a batch does not bind its evidence",
        "bft/protocol/messages.py",
        '            parts.append(b"evidence" + b"".join(e.digest for e in self.evidence))\n',
        "            pass\n",
    ),
    Mutant(
        "evidence on record is proposed again",
        _ORDERING,
        "return tuple(proof for proof in wanted if proof.accused not in proposed)[:EVIDENCE_IN_BATCH_MAX]",
        "return tuple(wanted)[:EVIDENCE_IN_BATCH_MAX]",
    ),
    Mutant(
        "evidence is put on record without knowing all batches before",
        _ORDERING,
        "        if len(batches) < len(slots):\n            return ()\n",
        "",
    ),
    Mutant(
        "a batch may record evidence that proves nothing",
        _ORDERING,
        "proves(evidence, quorums, parameters) and convictions.get(evidence.accused, seq) >= seq",
        "convictions.get(evidence.accused, seq) >= seq",
    ),
    Mutant(
        "an old revocation list replaces the latest list",
        _REVOCATIONS,
        "if listed.number <= latest.number or",
        "if listed == latest or",
    ),
    Mutant(
        "a list with a high number readmits revoked clients",
        _REVOCATIONS,
        " or not is_complete:",
        ":",
    ),
    Mutant(
        "revoked clients keep their sessions",
        _EXECUTOR,
        "if self.admin_commands.revocations.lists is not lists:",
        "if False:",
    ),
    Mutant("revoked clients register again", _EXECUTOR, "if self._is_revoked(message.client, admitted):", "if False:"),
    Mutant(
        "batches are executed after the end of an epoch",
        "bft/consensus/execution.py",
        "return self.executor.may_execute and not self.is_over",
        "return self.executor.may_execute",
    ),
    Mutant(
        "an epoch ends with two changes of replicas",
        _ADMIN_COMMANDS,
        "if self.reconfiguration.last_seq is not None:",
        "if False:",
    ),
    Mutant(
        "policy: a stale file undoes later changes",
        "bft/ops/governance/policy_file.py",
        "if wanted.revision != now.revision and",
        "if False and",
    ),
    Mutant(
        "members: a gateway admits any key with an admitted name",
        "bft/gateways/credentials.py",
        "certificate.subject.public_bytes() + key",
        "certificate.subject.public_bytes()",
    ),
    Mutant(
        "members: another member's CA prolongs a gateway's caller",
        "bft/gateways/credentials.py",
        "return certificate.issuer.public_bytes() + ",
        "return ",
    ),
    Mutant(
        "members: a retired key returns",
        _CHANGES,
        "not config.retired_keys.isdisjoint(self.card.keys):",
        "False:",
    ),
    Mutant(
        "members: a key is retired for one epoch only",
        _CHANGES,
        "(config.retired_keys | config.keys) - after.keys",
        "config.keys - after.keys",
    ),
    Mutant(
        "members: a card has any date",
        "bft/common/config/cards.py",
        "if not 0 <= made_ns < _MADE_NS_END:",
        "if False:",
    ),
    Mutant(
        "members: an impossible change ends the epoch",
        _ADMIN_COMMANDS,
        "if error := self._member_keys.change_error(proposal.command, proposal.proposer):",
        "if error := None:",
    ),
    Mutant(
        "a replica answers reads after the end of its epoch",
        _RECOVERY,
        "if not self._execution.can_continue:",
        "if not self._execution.executor.may_execute:",
    ),
    Mutant(
        "a new replica inherits its predecessor's conviction",
        _EXECUTOR,
        "self.convictions.renumber(begins.previous, self.state.records)",
        "pass",
    ),
    Mutant(
        "a conviction stays with the number when its replica moves",
        "bft/execution/convictions.py",
        "self._at[replica], record = before[earlier]",
        "self._at[earlier], record = before[earlier]",
    ),
    Mutant(
        "abstentions: a replica that gets single votes does not fetch",
        "bft/consensus/replica.py",
        " or self._ordering.may_lack_votes(last_executed=executed)",
        "",
    ),
    Mutant(
        "an idle epoch never ends",
        _EMPTY_BATCHES,
        " or self._execution.wants_batch(seq)",
        "",
    ),
    Mutant(
        "members: one approval less than the threshold is enough",
        _ADMIN_COMMANDS,
        "len(proposal.approvals) < self._member_keys.threshold:",
        "len(proposal.approvals) < self._member_keys.threshold - 1:",
    ),
    Mutant(
        "members: an approval is not verified",
        _ADMIN_COMMANDS,
        "self._verify_signature(proposal.digest, member, signature)\n                proposals.approve(",
        "proposals.approve(",
    ),
    Mutant(
        "members: a proposer's signature is not verified",
        _ADMIN_COMMANDS,
        "self._verify_signature(proposal.digest, proposal.proposer, signature)\n        self._validate(",
        "self._validate(",
    ),
    Mutant(
        "members: a proposal is accepted twice",
        _PROPOSAL_STORE,
        "own[-1].since_ns >= new.since_ns",
        "own[-1].since_ns > new.since_ns",
    ),
    Mutant(
        "members: a member withdraws another's proposal",
        _PROPOSAL_STORE,
        " and set(proposal.against) >= {proposal.proposer, *proposal.seconders}:",
        ":",
    ),
    Mutant("members: a vote against is a veto", _PROPOSAL_STORE, "len(proposal.against) >= threshold or", "True or"),
    Mutant("members: an approval that was taken back returns", _PROPOSAL_STORE, "member in proposal.against", "False"),
    Mutant("roll call: one replica less is enough", _ROLL_CALL, ">= self.quorum", ">= self.quorum - 1"),
    Mutant(
        "roll call: any key answers",
        _ROLL_CALL,
        "statement.client in self.missing",
        "statement.client not in self.ready",
    ),
    Mutant("roll call: an answer counts for ever", _ROLL_CALL, "at.clock_ns > self.clock_ns + spans.length_ns or ", ""),
    Mutant(
        "roll call: an old statement counts", _ROLL_CALL, " and abs(statement.number - wall_ns) <= spans.age_ns_max", ""
    ),
    Mutant("roll call: shorter than the timeout", _ROLL_CALL, "ROLL_CALL_TIMEOUTS * in_force.request_timeout_ns", "0"),
    Mutant(
        "roll call: a shifted clock ages a statement", _ROLL_CALL, " + READY_CLOCK_BOUNDS * in_force.clock_bound_ns", ""
    ),
    Mutant(
        "roll call: the state of any epoch asks",
        "bft/replica/rounds/readiness.py",
        "if not core.readable:",
        "if False:",
    ),
    Mutant(
        "roll call: a backup leaves a peer's statement to the primary",
        "bft/replica/rounds/readiness.py",
        "            self.submit(sender, statement)\n",
        "",
    ),
    Mutant(
        "members: the thief of a CA withdraws a proposal",
        _ADMIN_COMMANDS,
        "self._verify_signature(rejection_of(digest), member, signature)",
        "pass",
    ),
    Mutant(
        "members: an id returns in a later epoch",
        _PROPOSAL_STORE,
        " and proposal is not latest.get(proposal.proposer):",
        ":",
    ),
    Mutant(
        "members: all members share one capacity for proposals",
        _PROPOSAL_STORE,
        "count = len(own) + 1",
        "count = len(self._held) + 1",
    ),
    Mutant(
        "members: a new key counts without a proof",
        _CHANGES,
        "if number is None and replica.is_held_by(name):",
        "if number is None:",
    ),
    Mutant(
        "members: an epoch-change proof needs one approval less than the threshold",
        _CHANGES,
        "if signers < config.threshold:",
        "if signers < config.threshold - 1:",
    ),
    Mutant(
        "members: a plain client proposes and reads the audit trail",
        _ADMIN_COMMANDS,
        "if not by.is_administrator:",
        "if False:",
    ),
    Mutant(
        "members: a CA revokes another CA's clients",
        _REVOCATIONS,
        "authority in self.lists and serial in self.lists[authority].serials",
        "any(serial in listed.serials for listed in self.lists.values())",
    ),
    Mutant(
        "members: the sessions of a removed CA stay",
        _EXECUTOR,
        "not self._member_keys.has_authority(certified.authority)",
        "False",
    ),
    Mutant(
        "members: approvals count after the members have changed",
        _PROPOSAL_STORE,
        "self.close(proposal, RefusalKind.VOID_AFTER_EPOCH.error())",
        "pass",
    ),
    Mutant(
        "members: a CA certifies another member's name",
        _CERTIFICATES,
        "authority.member == member and issuer == (member, asn1",
        "issuer == (authority.member, asn1",
    ),
    Mutant(
        "members: a change of the policy is applied to another revision",
        _POLICY,
        "if change.revision != self.revision:",
        "if False:",
    ),
    Mutant("members: a restart forgets the proposals", _ADMIN_COMMANDS, "        self.proposals.load()\n", ""),
    Mutant("long lists cost nothing", _ADMIN_COMMANDS, "self._prices.revocation_byte * len(encoded)", "0"),
    Mutant(
        "a forged VIEW-CHANGE convicts",
        _CONTEXT,
        "if self.guilty.holds(evidence.accused) or not proves(evidence, self.quorums, self.parameters):",
        "if self.guilty.holds(evidence.accused):",
    ),
    Mutant(
        "a batch may hold nothing, or too much",
        _REPLICA,
        "if batch.digest == NULL_DIGEST or len(batch.requests) > parameters.batch_requests_max:",
        "if False:",
    ),
    Mutant(
        "a restarted replica signs without asking",
        _AMNESIA,
        "        self._context.recovering = True\n        if amnesiac and",
        "        if amnesiac and",
    ),
    Mutant(
        "one answer lets a restarted replica sign",
        _AMNESIA,
        "if len(self._answers) < self._context.quorums.quorum - 1:",
        "if not self._answers:",
    ),
    Mutant(
        "returned votes are not looked for in the log",
        _AMNESIA,
        "unknown = self._is_beyond if self.amnesiac else self._lacks",
        "unknown = self._is_beyond if self.amnesiac else lambda _: False",
    ),
    Mutant(
        "a copy of a recovering replica's disk keeps its bounds",
        _AMNESIA,
        "unknown = self._is_beyond if self.amnesiac else self._lacks",
        "unknown = (lambda _: False) if self.amnesiac else self._lacks",
    ),
    Mutant(
        "a recovering replica that restarts signs without asking again",
        _AMNESIA,
        "if self.amnesiac and not (self._is_past_bound() and active and view > self.above):\n            return False",
        "if self.amnesiac:\n            return self._is_past_bound() and active and view > self.above",
    ),
    Mutant(
        "H without the windows",
        _AMNESIA,
        "until = highest + 2 * self._context.parameters.window",
        "until = highest + self._context.parameters.checkpoint_interval",
    ),
    Mutant(
        "the bound on views is ignored",
        _AMNESIA,
        "if self.amnesiac and not (self._is_past_bound() and active and view > self.above):",
        "if self.amnesiac and not self._is_past_bound():",
    ),
    Mutant(
        "the bound on views is the highest claim",
        _AMNESIA,
        "claim = sorted(answer.view for answer in self._answers.values())[quorums.quorum - 1]",
        "claim = max(answer.view for answer in self._answers.values())",
    ),
    Mutant(
        "the bound on views is the lowest claim",
        _AMNESIA,
        "claim = sorted(answer.view for answer in self._answers.values())[quorums.quorum - 1]",
        "claim = min(answer.view for answer in self._answers.values())",
    ),
    Mutant(
        "an amnesiac answers as if it knew",
        _AMNESIA,
        "        if self.amnesiac:\n"
        "            self._context.reject(sender, query, Rejection.UNANSWERABLE)\n"
        "            return False\n",
        "",
    ),
    Mutant(
        "a crash ends the recovery",
        _AMNESIA,
        "                self.amnesiac = True\n",
        "                self.amnesiac = False\n",
    ),
    Mutant(
        "a second restart hides that the WAL was rolled back",
        _AMNESIA,
        "                self._at_start = record\n",
        "                pass\n",
    ),
    Mutant(
        "an earlier answer to a question counts as the next one",
        _TRANSFER,
        "if first in (None, query.names[0]) or",
        "if True or",
    ),
    Mutant(
        "peers are asked in the order of their numbers",
        _TRANSFER,
        "                self._sources[peer] = self._sources.pop(peer)  # move the peer to the back of the line\n",
        "",
    ),
    Mutant(
        "an answer to an earlier start counts",
        _AMNESIA,
        "if self._nonce is None or reply.nonce != self._nonce:",
        "if self._nonce is None:",
    ),
    Mutant(
        "a peer that says it lost its disk gets empty batches without end",
        _REJOIN_HELP,
        "elif wait_ns := self._next_grant_in_ns(sender, is_calm=is_calm):",
        "elif wait_ns := 0:",
    ),
    Mutant(
        "saved help with a lost disk is spent while the timeouts are doubled",
        _REJOIN_HELP,
        "if not is_calm:",
        "if False:",
    ),
    Mutant(
        "help with a lost disk cannot be saved up",
        _REJOIN_HELP,
        "(context.parameters.thresholds.rejoin_grants_max - 1) *",
        "0 *",
    ),
    Mutant(
        "ration: any amount can be saved up",
        _RATION,
        "max(self.allowed_from_ns, now_ns - self.saved_ns)",
        "self.allowed_from_ns",
    ),
    Mutant(
        "help with a lost disk covers any later view",
        _REJOIN_HELP,
        "query.until == self.until and query.above <= self.above",
        "query.until == self.until",
    ),
    Mutant("help with a lost disk keeps its first view bound", _REJOIN_HELP, "grant.above = query.above", "pass"),
    Mutant(
        "help with a lost disk is spent on a finished recovery",
        _REJOIN_HELP,
        "if query.until <= stable and query.above < self._current.view:",
        "if False:",
    ),
    Mutant(
        "missing help with a lost disk causes no complaint",
        _REJOIN_HELP,
        "if (needs_batches or needs_view) and self._is_refused(grant):",
        "if False:",
    ),
    Mutant(
        "missing help with a lost disk ends any number of views", _REJOIN_HELP, "grant.refused_in.add(view)", "pass"
    ),
    Mutant(
        "help with a lost disk is missed after the peer has gone",
        _REJOIN_HELP,
        "view == self._current.view and self._is_recent(asked_ns)",
        "view == self._current.view",
    ),
    Mutant(
        "a backup leaves alone to help with a lost disk of the primary",
        _REJOIN_HELP,
        "view <= query.above:\n",
        "view <= query.above:\n            return RequestedViewChange(ViewChangeCause.LOST_DISK, view)\n",
    ),
    Mutant(
        "a VIEW-CHANGE is repeated all the time",
        _RETRANSMISSION,
        "last.interval_ns = min(max(2 * last.interval_ns, self._first_ns), self._first_ns << _DOUBLINGS)",
        "last.interval_ns = self._first_ns",
    ),
    Mutant(
        "a peer that is heard again waits for its VIEW-CHANGE",
        _RETRANSMISSION,
        "if moved or before is None or now_ns - before.heard_ns > self._silence_ns:",
        "if moved:",
    ),
    Mutant(
        "a straggler never waits longer for the next view change",
        _REJOIN_HELP,
        "peer.doublings = min(peer.doublings + 1, ",
        "peer.doublings = min(0, ",
    ),
    Mutant(
        "the next primary forgets what a straggler was granted",
        _REJOIN_HELP,
        "if alone and peer.granted_in != view:",
        "if False:",
    ),
    Mutant(
        "a primary can charge a straggler again and again",
        _REJOIN_HELP,
        "if alone and peer.granted_in != view:",
        "if alone:",
    ),
    Mutant(
        "a straggler may name any view",
        _REJOIN_HELP,
        "not view < vote.message.view <= highest",
        "not view < vote.message.view",
    ),
    Mutant("a proven faulty replica is helped as a straggler", _REJOIN_HELP, "peer in self._context.guilty or ", ""),
    Mutant(
        "a primary that leaves chooses the next view",
        _REPLICA,
        "after=self._view_changes.skipped_by(primary_vote.message)",
        "after=primary_vote.message.view - 1",
    ),
    Mutant(
        "backups wait for a primary that left",
        _REPLICA,
        "elif primary_vote := self._view_changes.primary_left():",
        "elif primary_vote := None:",
    ),
    Mutant("terms: no lost time is enough", _TERMS, "if waits.lost_ns >= self._lost_max_ns and", "if False and"),
    Mutant(
        "terms: good behaviour saves any amount of time", _TERMS, "max(-self._timeout_ns, waits", "max(-1e30, waits"
    ),
    Mutant("terms: tenants share one sum", _TERMS, "(_EVERYONE, pending.tenant)", "(_EVERYONE,)"),
    Mutant("terms: the slowest predecessor sets the par", _TERMS, "min(means_ns,", "max(means_ns,"),
    Mutant("terms: a primary sets its own par", _TERMS, "if primary != self._leader]", "]"),
    Mutant("terms: one liar of seven sets the par", _TERMS, " if len(others) >= quorums.f else []", ""),
    Mutant("terms: a trial sets the par for too long", _TERMS, "if len(regular) >= quorums.f:", "if False:"),
    Mutant("terms: a trial blames the primary", _TERMS, "(self._losers and not self._is_trial)", "self._losers"),
    Mutant("terms: the first primary gets no par", _TERMS, "(self._is_trial or not", "(not"),
    Mutant("terms: forced view changes spend the reserve", _TERMS, "now_ns - self._reserve_ns)", "now_ns)"),
    Mutant("terms: a prompt request hides older ones", _TERMS, " if ns <= overtaken_ns.get(tenant, ns)}", "}"),
    Mutant("terms: slow view changes refill the ration", _TERMS, "+= self._context.now_ns - self._left_ns", "+= 0"),
    Mutant("terms: large requests are judged", _TERMS, " if declared(request) <= SMALL]", "]"),
    Mutant("terms: idle time counts as work", _TERMS, "max(self._patience_ns, longest_wait_ns)", "gap_ns"),
    Mutant(
        "terms: a term without a checkpoint never ends",
        _TERMS,
        "if self._worked_ns >= 1.5 * self._term_ns:",
        "if False:",
    ),
    Mutant("terms: there is no ration", _TERMS, "self._ration.spend(self._price_ns, now_ns)", "pass"),
    Mutant("terms: a primary gets no fair start", _TERMS, " + self._timeout_ns * tenants // TENANTS", ""),
    Mutant(
        "terms: a view that is not anchored is left by complaint",
        "bft/consensus/liveness/complaints.py",
        "if not (self._current.active or self._view_changes.has_quorum):",
        "if False:",
    ),
    Mutant(
        "terms: a complaint keeps the timeouts from doubling",
        "bft/consensus/liveness/suspicion.py",
        "(self.timed_out or not is_agreed)",
        "not is_agreed",
    ),
    Mutant(
        "requests that did not fit into a batch are not proposed again",
        _BATCHER,
        "self._in_flight.difference_update(done, ordered)",
        "self._in_flight.difference_update(done)",
    ),
    Mutant(
        "a replica that executes late does not compare its state",
        _REPLICA,
        "        self._replace_state_if_diverged()\n        self._trim_executed_batches()",
        "        self._trim_executed_batches()",
    ),
    Mutant(
        "executed requests still use up their tenant's quota",
        _REQUEST_POOL,
        "            self.bytes_of[pending.tenant] -= pending.size\n",
        "",
    ),
    Mutant(
        "a primary that recovers from a saved state alone begins at 1",
        _ORDERING,
        "        self.next_seq = max(self.next_seq, self.log.low + 1)\n",
        "",
    ),
    # State that a restart, an eviction or a transfer loses, reorders or does not write.
    Mutant(
        "sessions are loaded in the order of their names",
        _SESSIONS,
        "for session in sorted(sessions.values(), key=lambda s: s.last_used):",
        "for session in sorted(sessions.values(), key=lambda s: s.id):",
    ),
    Mutant(
        "forgotten results stay in the state",
        _SESSIONS,
        "            session.forget_all()\n            self._dirty[session.id] = session",
        "            session.forget_all()",
    ),
    Mutant(
        "the size of cached results is not counted again after a restart",
        _SESSIONS,
        "self._by_id[session.id] = session\n        self._count(session, session.outcome_bytes)",
        "self._by_id[session.id] = session",
    ),
    Mutant(
        "a restarted replica forgets which sessions were closed",
        _SESSIONS,
        "tuple(unpack(known))",
        "tuple(unpack(known))[:0]",
    ),
    Mutant(
        "an evicted session stays in the state",
        _SESSIONS,
        "        del self._by_id[session.id]\n        self._dirty[session.id] = session",
        "        del self._by_id[session.id]",
    ),
    Mutant("a session's window is lost over a restart", _SESSIONS, 'int.from_bytes(window, "big"),', "0,"),
    Mutant(
        "a restart forgets whose certificate opened a session",
        _SESSIONS,
        'authority, int.from_bytes(serial, "big"),',
        "authority, 1,",
    ),
    Mutant(
        "a restart or a state transfer forgets the revoked certificates",
        _ADMIN_COMMANDS,
        "        self.revocations.load()\n",
        "",
    ),
    Mutant(
        "the agreed clock starts anew after a restart",
        _EXECUTOR,
        'self.time_ns = int.from_bytes(clock, "big")',
        "self.time_ns = 0",
    ),
    Mutant(
        "a restart or a state transfer forgets that the epoch ended",
        _ADMIN_COMMANDS,
        "        self.reconfiguration.load()\n",
        "",
    ),
    Mutant(
        "a restart or a state transfer forgets the convictions",
        _EXECUTOR,
        "        self.convictions.load(self.state.records)\n",
        "",
    ),
    Mutant(
        "the place of the last request is not written",
        _SESSIONS,
        "s.contiguous, bytes_of(s.window), s.last_used]",
        "s.contiguous, bytes_of(s.window), s.id]",
    ),
    Mutant(
        "a transferred state keeps the old sessions",
        _SESSIONS,
        "        self._by_id.clear()\n        self._of_client.clear()",
        "        self._of_client.clear()",
    ),
    Mutant(
        "revocation closes sessions in memory alone",
        _SESSIONS,
        "certified)]:\n            self._evict(session)",
        "certified)]:\n            self._evict(session)\n            del self._dirty[session.id]",
    ),
    Mutant(
        "access control: a transaction's branches are not checked",
        _TRANSACTIONS,
        "                permit(table, part)\n",
        "",
    ),
    Mutant("access control: a compare reads every key", _TRANSACTIONS, "        permit(table, compare)\n", ""),
    Mutant(
        "access control: puts that are executed together are not checked",
        _KEY_VALUE,
        "                if granted is None:\n                    break\n                begin, end = granted\n",
        "                begin, end = granted or (key, None)\n",
    ),
    Mutant(
        "access control: a range may pass over the end of its permission",
        _GRANTS,
        "return last is None or (end is not None and end <= last)",
        "return last is None or end is None or start < last",
    ),
    Mutant(
        "access control: the gap between two permissions is granted",
        _GRANTS,
        "if starts and (last is None or start <= last):",
        "if starts:",
    ),
    Mutant(
        "access control: a key may be put into anybody's lease",
        _PERMISSIONS,
        "case op.Put(lease=lease) if lease:",
        "case op.Put(lease=lease) if False:",
    ),
    Mutant(
        "access control: a lease belongs to every name that may write its keys",
        _PERMISSIONS,
        "if found is not None and found.holder != grants.name.encode():",
        "if False:",
    ),
    Mutant(
        "access control: a holder keeps a key alive after losing the right",
        _PERMISSIONS,
        'if found is None or grants.may("write", *_EVERYTHING):',
        "if True:",
    ),
    Mutant("access control: a foreign key blocks a lease", _PERMISSIONS, 'foreign=access == "read"', "foreign=True"),
    Mutant(
        "access control: a proof shows its neighbours to everybody",
        _READS,
        "if not (self._release.may_execute and self.may_read_all_state(client_name)):",
        'if (grants := self._in_force.policy.of(client_name)) and not grants.may("read", key[1:], key[1:] + b"\\0"):',
    ),
    Mutant(
        "quotas: a delete counts twice",
        _KEY_SPACE,
        "self._quotas.count(key, -size, -1)",
        "self._quotas.count(key, -2 * size, -2)",
    ),
    Mutant(
        "quotas: an undone operation stays counted",
        _QUOTAS,
        'operation."""\n        self._used.update(self._before)',
        'operation."""\n        self._before = {}',
    ),
    Mutant(
        "quotas: a key counts for a prefix that only sorts before it",
        _QUOTAS,
        "            if not key.startswith(prefix):\n                break\n",
        "",
    ),
    Mutant(
        "access control: a restored cluster begins without access rights",
        "bft/state/system_records.py",
        'b"policy", _KEPT',
        'b"policy", _DROPPED',
    ),
    Mutant(
        "backup: a prepared batch needs no quorum",
        "bft/storage/backup.py",
        "and Quorums.of(limits.n).proves_prepared(certificate)",
        "",
    ),
    Mutant(
        "backup: a prepared certificate fits any batch",
        "bft/storage/backup.py",
        "certificate.digest == batch.digest",
        "True",
    ),
    Mutant(
        "backup: a PREPARE needs no signature",
        "bft/storage/backup.py",
        "(certificate.header, *certificate.prepares)",
        "(certificate.header,)",
    ),
    Mutant(
        "backup: the lowest view is chosen",
        "bft/ops/restore/backup_replay.py",
        "(batch.is_committed, batch.view)",
        "(batch.is_committed, -batch.view)",
    ),
    Mutant(
        "replay: a forgery passes",
        "bft/ops/journal/replay.py",
        "if forged := list(_forgeries(recorded.batch, config, recorded)):",
        "if forged := []:",
    ),
    Mutant(
        "restore: a single statement about other code is ignored",
        "bft/ops/restore/restoring.py",
        "is_wary=restored_to is not None",
        "is_wary=False",
    ),
    Mutant(
        "restore: named code answers later statements too",
        "bft/ops/journal/release_choice.py",
        "0 if named is None else named.first",
        "0 if named is None else seq",
    ),
    Mutant(
        "restore: named code outlasts a switch",
        "bft/ops/journal/release_choice.py",
        "None if has_ended else named",
        "named",
    ),
    Mutant("replay: another entry passes", "bft/ops/journal/replay.py", "if leaf != entry.encode():", "if not leaf:"),
    Mutant("replay: an epoch goes on after its end", "bft/ops/journal/replay.py", "if not run.can_go_on:", "if False:"),
    Mutant(
        "replay: a backup of another history counts",
        "bft/ops/journal/replay.py",
        " and archive.root_at(seq) != edge_in(state).root",
        " and False",
    ),
    Mutant(
        "export: another history is added to",
        "bft/ops/journal/export.py",
        "proven.root.hex() != root",
        "False",
    ),
    Mutant(
        "backup: batches of an ended epoch count",
        "bft/ops/restore/backup_replay.py",
        " or batch.config.epoch != epochs.config_at(batch.seq).epoch",
        "",
    ),
    Mutant(
        "the store's limit stays the initial one",
        _WORKSPACE,
        "self.keys.size > self.in_force.policy.store_bytes_max",
        "self.keys.size > 2 << 30",
    ),
    Mutant(
        "access control: an administrator reads the journal whatever the policy says",
        _READS,
        "if policy.enabled else is_administrator",
        "or is_administrator",
    ),
    Mutant(
        "access control: without it every client reads the journal",
        _READS,
        "if policy.enabled else is_administrator",
        "if policy.enabled else True",
    ),
    Mutant("the store's limit may be any number", _POLICY, " and 0 < size <= STORE_LIMIT_MAX", ""),
    Mutant(
        "the policy is not in the state",
        _IN_FORCE,
        "        self.records.put(SystemRecord.POLICY, policy.record)\n",
        "",
    ),
    Mutant(
        "access control: a fetched state brings no access rights",
        _STATE,
        "Policy.decode(policy) if policy else Policy()",
        "Policy()",
    ),
    Mutant(
        "names: each key of a name has a share of its own",
        _REPLICA,
        "self._pending.on_request(event.request, event.tenant,",
        "self._pending.on_request(event.request, event.request.message.client.hex(),",
    ),
    Mutant(
        "names: a name with many keys closes the sessions of others",
        _SESSIONS,
        "tenant: (keys.total(), max(",
        "tenant: (0, max(",
    ),
    Mutant("names: each name of a member has sessions of its own", _SESSIONS, "= tenant_of(self.name)", "= self.name"),
    Mutant("names: each name of a member has leases of its own", _EXPIRY, "tenant_of(name.decode()).encode()", "name"),
    Mutant("names: an expiry is logged under another name", _KEY_VALUE_TABLE, "if name != self._writer:", "if False:"),
    Mutant("names: a lease that is over stays counted", _EXPIRY, "self._changed[_tenant(found.holder)] -= 1", "pass"),
    Mutant(
        "digest: a proposal's digest covers only 64 bytes of its command",
        _PENDING_COMMANDS,
        "self.command, self.proposer.encode(), *times,",
        "self.command[:64], self.proposer.encode(), *times,",
    ),
    Mutant(
        "digest: a proposal's digest leaves out its time limit",
        _PENDING_COMMANDS,
        "self.proposer.encode(), *times,",
        "self.proposer.encode(), times[0],",
    ),
    Mutant(
        "digest: a proposal's digest leaves out the kind of its command",
        _PENDING_COMMANDS,
        "tagged(_TAG, bytes((self.kind,)), self.command",
        "tagged(_TAG, self.command",
    ),
    Mutant(
        "digest: the digest of evidence leaves out the second statement",
        "bft/protocol/messages.py",
        "self.first.digest, self.second.digest)",
        "self.first.digest)",
    ),
    Mutant(
        "digest: a proposal's digest leaves out its proposer",
        _PENDING_COMMANDS,
        "self.command, self.proposer.encode(), *times,",
        "self.command, *times,",
    ),
    Mutant(
        "range: a permission inside another one cuts the outer one short", _GRANTS, "else max(last, end)", "else end"
    ),
    Mutant("range: a permission includes the key at its end", _GRANTS, "or key < last else", "or key <= last else"),
    Mutant(
        "expiry: a lease is released although an operation was too large to remove the lease's keys",
        _KEY_VALUE_TABLE,
        "return removed, True",
        "break",
    ),
    Mutant(
        "expiry: a name with a backlog keeps its turn",
        _EXPIRY,
        "self._ctx.time_ns if has_had_turn else min(turn_ns, self._ctx.time_ns)",
        "min(turn_ns, self._ctx.time_ns)",
    ),
    Mutant(
        "expiry: an operation adds keys with a ttl and removes none",
        _KEY_VALUE,
        "if table.expiry.added > 0 and not table.head.is_importing:",
        "if False:",
    ),
    Mutant(
        "history: an old revision is found write by write",
        _KEY_VALUE_TABLE,
        "for at in (long, middle, short, written)",
        "for at in (written,)",
    ),
    Mutant(
        "history: a range at an old revision misses removed keys",
        _KEY_VALUE_TABLE,
        "self._under(TOMBSTONES, start, end)",
        "()",
    ),
    Mutant(
        "history: a tenant compacts all keys",
        _KEY_VALUE_TABLE,
        'if grants is None or grants.may("write", b"", None):',
        "if True:",
    ),
    Mutant(
        "history: a tenant's overflow raises the floor of all keys",
        _HISTORY,
        "if start < high and (end is None or low < end):",
        "if True:",
    ),
    Mutant(
        "history: a tenant's floor spans the keys between its ranges",
        _HISTORY_WRITER,
        '(b"", None) if grants is None else grants.alike("write", event[0])',
        '(b"", None)',
    ),
    Mutant(
        "history: a replaced long value counts for no tenant",
        _HISTORY_WRITER,
        "beside += size + HISTORY_KEY_BYTES",
        "pass",
    ),
    Mutant(
        "history: a young record goes with an old record",
        _HISTORY_WRITER,
        " in excessive or self._is_over(owner, part.position, time_ns):",
        " in excessive or True:",
    ),
    Mutant(
        "history: the events of a refused operation stay",
        _KEY_SPACE,
        "        del self.deferred[notes:]\n",
        "",
    ),
    Mutant(
        "import: clients are served during an import",
        _KEY_VALUE,
        "if table.head.is_importing and not isinstance(asked, _IMPORTS):",
        "if False:",
    ),
    Mutant("reads: answers below the floor count", _READ_COLLECTOR, " if at >= self.floor]", "]"),
    Mutant(
        "reads: f equal answers are enough", _READ_COLLECTOR, "needed = self._quorums.weak", "needed = self._quorums.f"
    ),
    Mutant("reads: the floor is too low", _READ_COLLECTOR, "[self._quorums.quorum - 1]", "[self._quorums.quorum - 2]"),
    Mutant(
        "reads: a digest passes for a result",
        _READ_COLLECTOR,
        "if vote in self._large or not is_digest(vote):",
        "if True:",
    ),
    Mutant(
        "reads: a replica votes in each attempt", _READ_COLLECTOR, "agreeing.add(replica)", "agreeing.add(id(said))"
    ),
    Mutant(
        "reads: one replica's attempts make a quorum",
        _READ_COLLECTOR,
        "self._lowest[sender] = min(",
        "self._lowest[-len(self._answers)] = min(",
    ),
    Mutant(
        "reads: a query does not wait for the prepared batches",
        _ANSWERS,
        "until = self._core.last_prepared",
        "until = self._core.last_executed",
    ),
    Mutant(
        "forgotten: last_prepared forgets the certificates of earlier views",
        _REPLICA,
        "if slot.prepared is not None]\n        return max(",
        "if slot.prepared and slot.header]\n        return max(",
    ),
    Mutant(
        "forgotten: a restarted replica is read from before a batch that it had fetched",
        "bft/consensus/recovery/replay.py",
        "self._note_executed(vote.seq)",
        "pass",
    ),
    Mutant(
        "forgotten: a restarted replica is read from before its own last checkpoint",
        "bft/consensus/recovery/replay.py",
        "self._note_executed(checkpoint.message.seq)",
        "pass",
    ),
    Mutant(
        "forgotten: a restart forgets the proofs against faulty replicas",
        "bft/consensus/recovery/replay.py",
        "self._context.guilty.add(evidence)",
        "pass",
    ),
    Mutant(
        "view change: a faulty primary's second NEW-VIEW stops a replica that fetched a batch",
        _REPLICA,
        "commits[0].message.view >= new_view.view",
        "commits[0].message.view > new_view.view",
    ),
    Mutant(
        "view change: a timeout outlives its view",
        _SUSPICION,
        "self._stuck_since_ns = self.timed_out = None",
        "self._stuck_since_ns = None",
    ),
    Mutant(
        "forgotten: a VIEW-CHANGE may hide a COMMIT behind a certificate of an earlier view",
        _EVIDENCE,
        "if shown is None or shown.view < committed.view:",
        "if shown is None:",
    ),
    Mutant(
        "range: a VIEW-CHANGE may claim a batch beyond its high watermark",
        _NEW_VIEW,
        "seq <= stable.seq + parameters.window for",
        "seq <= stable.seq + parameters.window + 1 for",
    ),
    Mutant(
        "audit: a line does not vouch for the one before",
        "bft/common/proofs/audit.py",
        "return later.number == earlier.number + 1 and later.before == sha256(earlier.record)",
        "return later.number == earlier.number + 1",
    ),
    Mutant("afterwards: any client's call", "bft/common/proofs/receipt.py", " and outcome.name == name", ""),
    Mutant(
        "afterwards: any outcome holds",
        "bft/common/proofs/receipt.py",
        " and journal.leads(outcome.leaf, entry.outcomes)",
        "",
    ),
    Mutant(
        "afterwards: any event holds",
        "bft/common/proofs/event_receipt.py",
        "not self.journal.leads(self.leaf, entry.events)",
        "False",
    ),
    Mutant(
        "afterwards: a line counts in any epoch",
        "bft/common/proofs/journal_path.py",
        "epochs.validate_seq(config, checkpoint.size, is_checkpoint=True)",
        "pass",
    ),
    Mutant(
        "afterwards: any entry holds",
        "bft/common/proofs/journal_path.py",
        "if not merkle.verify_inclusion(checkpoint.root",
        "if False and merkle.verify_inclusion(checkpoint.root",
    ),
    Mutant(
        "afterwards: one's own prefix opens any topic",
        "bft/replica/rounds/receipts.py",
        "topic.startswith(prefix) and any(",
        "any(",
    ),
    Mutant(
        "afterwards: one replica's denial counts",
        "bft/client/_proofs/journal_receipts.py",
        "denials >= quorums.weak",
        "denials",
    ),
    Mutant(
        "afterwards: a receipt of any offset is taken",
        "bft/client/_proofs/journal_receipts.py",
        "event.offset != offset or ",
        "",
    ),
    Mutant(
        "afterwards: the gateway shows a shared request",
        "bft/gateways/http/tickets.py",
        "if len(operations) == 1:",
        "if True:",
    ),
    Mutant(
        "journal reader: a record need not have its entry's hash",
        "bft/client/_journal/reader.py",
        "if record is not None and sha256(record).digest() != entry.record:",
        "if False:",
    ),
    Mutant(
        "journal reader: the first replica that has only later segments makes a gap",
        "bft/client/_journal/reader.py",
        "if found.head.first <= seq:",
        "if True:",
    ),
    Mutant(
        "journal reader: a slow replica keeps its turn",
        "bft/client/_journal/reader.py",
        "replica.spent_s += time.monotonic() - began",
        "replica.spent_s += 0 * began",
    ),
    Mutant(
        "journal reader: one replica says where the journal ends",
        "bft/client/_journal/reader.py",
        "if self.answered < min(self._quorums.weak, len(self._replicas)) or not self.answered:",
        "if not self.answered:",
    ),
    Mutant(
        "journal reader: a follower takes a rewritten history",
        "bft/client/_journal/reader.py",
        "if reached is not None and reached.root != found.head.before.root:",
        "if False:",
    ),
    Mutant(
        "journal roots: a step needs no proof",
        "bft/common/proofs/journal_roots.py",
        "if not merkle.verify_consistency(size, root, self.size, self.root, proof):",
        "if False:",
    ),
    Mutant(
        "journal roots: two sizes pass for two histories",
        "bft/common/proofs/journal_roots.py",
        "if one.size != other.size or one.root == other.root:",
        "if one.root == other.root:",
    ),
    Mutant(
        "archive: a range may end with any tree",
        "bft/ops/journal/archive/files.py",
        "if (each.end.size, each.end.root) != (each.proof.size, each.proof.root):",
        "if False:",
    ),
    Mutant(
        "archive: a file is named before it is durable",
        "bft/ops/journal/archive/writer.py",
        "0o644)\n                files.sync(descriptor)\n",
        "0o644)\n",
    ),
    Mutant(
        "archive: a segment need not continue the archive",
        "bft/ops/journal/sync.py",
        "compare(before, found.before)",
        "pass",
    ),
    Mutant(
        "archive: a gap is filled with another history",
        "bft/ops/journal/sync.py",
        "        compare(proof, known)\n",
        "",
    ),
    Mutant(
        "archive: an older checkpoint is not compared",
        "bft/ops/journal/sync.py",
        "compare(each, self._writer.root_at(each.size))",
        "pass",
    ),
    Mutant(
        "archive: the public entries need not end with the signed tree",
        "bft/ops/journal/verification.py",
        "if edge.root != end.root:",
        "if False:",
    ),
    Mutant(
        "audit: a receipt in the middle may be missing",
        "bft/common/proofs/audit.py",
        "if earlier.number != after or first.number <= after + 1:",
        "if first.number <= earlier.number:",
    ),
    Mutant(
        "access control: a plain client sees the whole policy",
        _ADMIN_COMMANDS,
        "policy if by.is_administrator else policy.visible_to(by.name)",
        "policy",
    ),
    Mutant(
        "a primary keeps proposing during a leadership transfer",
        _REPLICA,
        "if self._leadership_transfer.has_closed:",
        "if False:",
    ),
    Mutant(
        "a primary resigns again although nothing was executed",
        _RESIGNATION,
        "self._has_obstacle and self._progress > self._resigned_at",
        "self._has_obstacle",
    ),
    Mutant(
        "a faulty primary bypasses three replicas",
        _RESIGNATION,
        "_BYPASSED_MAX: Final = 2",
        "_BYPASSED_MAX: Final = 3",
    ),
    Mutant(
        "a primary transfers leadership with batches in flight",
        _LEADERSHIP_TRANSFER,
        "return is_late or self._execution.last_executed + 1 >= self._ordering.next_seq",
        "return True",
    ),
    Mutant(
        "a primary with stuck batches never transfers leadership",
        _LEADERSHIP_TRANSFER,
        "return is_late or self._execution",
        "return self._execution",
    ),
    Mutant(
        "a backup transfers leadership",
        _LEADERSHIP_TRANSFER,
        "not (self._current.active and self._ordering.is_primary)",
        "not self._current.active",
    ),
    Mutant(
        "a primary transfers leadership to a recovering replica",
        _LEADERSHIP_TRANSFER,
        "if status.active and not is_recovering and",
        "if status.active and",
    ),
    Mutant(
        "a primary transfers leadership to a replica that is gone",
        _LEADERSHIP_TRANSFER,
        "return heard_ns is not None and self._context.now_ns - heard_ns <= self._context.parameters.silence_max_ns",
        "return heard_ns is not None",
    ),
    Mutant(
        "a primary transfers leadership far from the last checkpoint",
        _LEADERSHIP_TRANSFER,
        "return is_late or min(self._checkpoints.stable.seq, self._saved) >= self._checkpoint",
        "return True",
    ),
    Mutant(
        "a primary stops before its successor has begun",
        _LEADERSHIP_TRANSFER,
        "return not self._current.active or (",
        "return (",
    ),
    # --- versions of execution
    Mutant(
        "replicas take new rules in the middle of a batch",
        _IN_FORCE,
        "self._pending_versions = command.versions\n",
        "self.versions = command.versions\n",
    ),
    Mutant(
        "code: a replica votes for an upgrade to other code",
        _RUNNING_RELEASE,
        ".includes(versions) and not code",
        ".includes(versions)",
    ),
    Mutant("code: a patch lowers the version", _ADMIN_COMMANDS, "is_patch = wanted.versions == now and", "is_patch ="),
    Mutant(
        "an upgrade skips a version",
        _ADMIN_COMMANDS,
        "wanted.versions.is_next_after(now)):",
        "wanted.versions > now):",
    ),
    Mutant(
        "a replica goes on by rules that it does not know",
        _RUNNING_RELEASE,
        "if versions.service > self.known_versions.service:",
        "if False:",
    ),
    Mutant("a certificate may have any shape", _CERTIFICATES, "if self.body != expected:", "if False:"),
    Mutant(
        "a certificate needs no signature",
        _CERTIFICATES,
        "if is_named and _is_signed_by(der, authority.public_raw):",
        "if is_named:",
    ),
    Mutant(
        "a certificate may name another issuer",
        _CERTIFICATES,
        " and issuer == (member, asn1.key_identifier(authority.public_raw))",
        "",
    ),
    Mutant("a certificate has a second outer encoding", _ASN1, "if signed(*parts) != data:", "if False:"),
    Mutant(
        "a revocation list needs no signature",
        _REVOCATION_LIST,
        "if not is_signed_by(der, authority.public_raw):",
        "if False:",
    ),
    Mutant("a revocation list may have any shape", _REVOCATION_LIST, "body != expected or ", ""),
    Mutant("a revocation list may repeat an entry", _REVOCATION_LIST, " or len(serials) != len(entries)", ""),
    Mutant(
        "an entry of a revocation list may have any shape",
        _REVOCATION_LIST,
        "if entry != asn1.sequence(asn1.integer(serial), asn1.time(asn1.read_time(date))):",
        "if False:",
    ),
    Mutant(
        "a state is taken over without its version",
        _IN_FORCE,
        "        self.use_versions(versions)\n",
        "        self.use_versions(self.versions)\n",
    ),
    Mutant(
        "keys sign beyond the end of their epoch",
        "bft/common/proofs/epochs.py",
        "end = begins.get(config.epoch + 1, seq)",
        "end = seq",
    ),
    Mutant(
        "keys certify a checkpoint before their epoch",
        "bft/common/proofs/epochs.py",
        "if is_checkpoint:",
        "if False:",
    ),
    Mutant(
        "a retired key passes for the key that replaced it",
        "bft/common/proofs/epochs.py",
        "if config.replica_keys[signer] not in self.current.replica_keys",
        "if signer >= len(self.current.replicas)",
    ),
    Mutant(
        "a replica that missed an epoch serves clients",
        _RECOVERY,
        "executed >= self._context.parameters.begins.seq and ",
        "",
    ),
    Mutant(
        "a replica that lost its disk serves clients before any peer has answered",
        _RECOVERY,
        " or (amnesia.amnesiac and not amnesia.until):",
        ":",
    ),
    Mutant(
        "a replica that lost its disk serves clients while it catches up",
        _RECOVERY,
        " and executed >= amnesia.until",
        "",
    ),
    Mutant(
        "a replica votes for rules that it does not know",
        _EXECUTOR,
        "if not self.state.release.knows(upgrade):",
        "if False:",
    ),
    Mutant(
        "a backup votes for an upgrade to a version that it does not know",
        _REPLICA,
        "if Upgrade.UNKNOWN_VERSION in map(",
        "if False and Upgrade.UNKNOWN_VERSION in map(",
    ),
    Mutant(
        "an upgrade command that no quorum can read ends every view",
        _PENDING_REQUESTS,
        "if self._executor.upgrade_in(pending.request.message) is not None:",
        "if False:",
    ),
    Mutant(
        "bound: a backup takes a relay",
        _PENDING_REQUESTS,
        "            context.reject(sender, request, Rejection.NOT_WANTED)\n",
        "            self._add(request, str(sender))\n",
    ),
    Mutant(
        "bound: a large request without a session is taken",
        _PENDING_REQUESTS,
        "if declared(request) > SESSIONLESS_MAX and",
        "if False and",
    ),
    Mutant(
        "bound: the primary refuses a relay when the tenant's quota is full",
        _PENDING_REQUESTS,
        "elif self.batcher.on_relay(",
        "elif self.pool.bytes + size_of(request) <= context.parameters.pending_bytes_per_tenant_max "
        "and self.batcher.on_relay(",
    ),
    Mutant(
        "bound: the primary holds a backup to no relay budget",
        _BATCHER,
        "budget.charge(estimate, now_ns))",
        "now_ns)",
    ),
    Mutant(
        "bound: a backup keeps to no relay budget",
        _REQUEST_TIMERS,
        "max(self._ready_ns(pending), self._budget.allowed_from_ns(estimate))",
        "self._ready_ns(pending)",
    ),
    Mutant("bound: all backups share one relay budget", _BATCHER, "self._budgets[backup]", "self._budgets[0]"),
    Mutant(
        "bound: the primary's relay budget is no larger than the backup's",
        _BATCHER,
        "at_primary=True",
        "at_primary=False",
    ),
    Mutant(
        "bound: a tenant's requests are relayed all at once",
        _REQUEST_TIMERS,
        "max(pending.arrived_ns, self._paced_until_ns.get(pending.tenant, 0))",
        "pending.arrived_ns",
    ),
    Mutant(
        "bound: a timer restarts when another request is executed",
        _PENDING_REQUESTS,
        "            self.timers.stop(done)\n",
        "            self.timers.stop(done)\n            self.timers.restart()\n",
    ),
    Mutant(
        "bound: large requests are timed side by side",
        _REQUEST_TIMERS,
        "if is_large_timed and not estimate.is_small:",
        "if False:",
    ),
    Mutant(
        "bound: a small request waits for the timer of a large request",
        _REQUEST_TIMERS,
        "if is_large_timed and not estimate.is_small:",
        "if is_large_timed:",
    ),
    Mutant(
        "bound: timers run on for a tenant that proved expensive",
        _PENDING_REQUESTS,
        "                self.timers.on_expensive(tenant)\n",
        "",
    ),
    Mutant(
        "bound: the primary keeps the small relays of a tenant that proved expensive",
        _BATCHER,
        "relay.estimate.is_small and relay.estimate.tenant == tenant",
        "False",
    ),
    Mutant(
        "bound: small relays wait behind large relays",
        _BATCHER,
        "(not relay.estimate.is_small, relay.paid_ns)",
        "relay.paid_ns",
    ),
    Mutant("bound: one backup's burst delays the relays of other backups", _BATCHER, "relay.paid_ns)", "0)"),
    Mutant("bound: a backup votes beyond the pipeline", _ORDERING, "if not may_vote:", "if False:"),
    Mutant(
        "bound: a withheld PREPARE is never sent", _REPLICA, " or self._ordering.release_votes(self._may_vote):", ":"
    ),
    Mutant("bound: a primary has any number of bytes in flight", _ORDERING, "min(window - in_flight, ", "min(window, "),
    Mutant(
        "bound: a backup refuses a batch for permissions",
        _REPLICA,
        "if Upgrade.UNKNOWN_VERSION in map(",
        "if any(map(self._pending.refusal, batch.requests)) or Upgrade.UNKNOWN_VERSION in map(",
    ),
    Mutant(
        "bound: a backup waits for an upgrade that the primary refused meanwhile",
        _PENDING_REQUESTS,
        "is Upgrade.NOT_PERMITTED]",
        "is Upgrade.UNKNOWN_VERSION]",
    ),
    Mutant("bound: a replay is answered", _PENDING_REQUESTS, "if outcome.seq == seq or", "if True or"),
    Mutant(
        "bound: a replay marks a tenant as expensive",
        _EXECUTOR,
        "if outcome is not None and not fresh:",
        "if False:",
    ),
    Mutant(
        "bound: a small request is left out behind an expensive one",
        "bft/consensus/scheduling/batch_budget.py",
        "return not self.is_spent or claimed <= SMALL",
        "return not self.is_spent",
    ),
    Mutant("bound: the grace after a pause is repeated", _REQUEST_TIMERS, " and not timer.was_paused:", ":"),
    Mutant(
        "bound: a deadline that is set in the past counts as a pause",
        "bft/consensus/timers.py",
        "due_ns = max(due_ns, overdue_since_ns)",
        "pass",
    ),
    Mutant(
        "bound: a pause moves a distant deadline for the NEW-VIEW",
        _SUSPICION,
        " and self._new_view_due_ns < grace_ns",
        "",
    ),
    Mutant("bound: the grace for a NEW-VIEW is repeated", _SUSPICION, " and not self._was_paused:", ":"),
    Mutant(
        "bound: a backup looks for its lag only at the previous deadline",
        _REPLICA,
        "if self._suspicion.is_request_overdue:",
        "if self._deadlines.due(TimerKind.REQUEST, now_ns):",
    ),
    Mutant("bound: timeouts never shrink", _SUSPICION, "max(0, self._doublings - 1)", "self._doublings"),
    Mutant("bound: timeouts shrink while requests wait long", _SUSPICION, " or self._has_waited(part=4):", ":"),
    Mutant(
        "bound: a backlog at the backup counts against the primary", _SUSPICION, "due_ns + self._backlog_ns", "due_ns"
    ),
    Mutant(
        "bound: a backup pays for a relay before sending it",
        _REQUEST_TIMERS,
        "charge(estimate, sent_ns)",
        "charge(estimate, now_ns)",
    ),
    Mutant("state: a node is never split", _WORKING_TREE, "        if not is_as_long:\n", "        if False:\n"),
    Mutant(
        "state: a split may leave one entry",
        _WORKING_TREE,
        "len(node.keys) - PART_ENTRIES_MIN), None)",
        "len(node.keys) - 1), None)",
    ),
    Mutant(
        "state: a changed node keeps its generation", _WORKING_TREE, "        node.generation = self.generation\n", ""
    ),
    Mutant(
        "state: an operation's writes reach the tree in any order",
        "bft/state/keyspace.py",
        "        writes.sort()\n",
        "",
    ),
    Mutant("state: a proof may have any value", _MERKLE_PROOF, " and sha256(rest[0]).digest() == first.value_hash", ""),
    Mutant("state: any two keys prove absence between them", _MERKLE_PROOF, " and _are_neighbours(first, second)", ""),
    Mutant(
        "state: any keys of neighbouring subtrees are neighbours",
        _MERKLE_PROOF,
        " and _is_last(left.places[depth + 1 :])",
        "",
    ),
    Mutant(
        "state: a neighbour is shown as absent",
        _MERKLE_PROOF,
        "first.key < key < second.key",
        "first.key < key <= second.key",
    ),
    Mutant(
        "state: garbage does not wait for an older snapshot",
        _GARBAGE,
        "at + NAME_BYTES], older)",
        "at + NAME_BYTES], -1)",
    ),
    Mutant(
        "state: the saved snapshot loses its blocks",
        _STORE,
        "*self.pinned.values(), self.saved, ",
        "*self.pinned.values(), ",
    ),
    Mutant("state: the scrub deletes the working tree's blocks", _SCRUB, " or self._ahead[-1] >= end", ""),
    Mutant(
        "early replies: before the batch is prepared",
        _EARLY_REPLIES,
        "        if slot is None or context.id not in slot.commits or slot.prepared is self._answered:\n",
        "        if slot is not None and slot.batch is not None and slot.prepared is None:\n"
        "            for outcome in self._execution.executor.dry_run(slot.batch.load()):\n"
        "                context.note(effects.SendReply(outcome.client, EarlyReply(self._current.view, outcome)))\n"
        "        if slot is None or context.id not in slot.commits or slot.prepared is self._answered:\n",
    ),
    Mutant(
        "early replies: on the certificate of an earlier view",
        _EARLY_REPLIES,
        "context.id not in slot.commits or slot.prepared is self._answered:",
        "slot.prepared is None or (slot.prepared is self._answered and slot.prepared.view == self._current.view):",
    ),
    Mutant(
        "early replies: before the previous batch is executed",
        _EARLY_REPLIES,
        "self._context\n        slot = self._log.get(self._execution.last_executed + 1)",
        "self._context\n        slot = self._log.get(max([each.seq for each in self._log], default=0))",
    ),
    Mutant("early replies: again and again", _EARLY_REPLIES, " or slot.prepared is self._answered:", ":"),
    Mutant(
        "early replies: always name view 0",
        _EARLY_REPLIES,
        "EarlyReply(self._current.view, outcome)",
        "EarlyReply(0, outcome)",
    ),
    Mutant(
        "early replies: while recovering",
        _EARLY_REPLIES,
        "if context.recovering or self._execution.is_over:",
        "if self._execution.is_over:",
    ),
    Mutant(
        "early replies: after the end of the epoch",
        _EARLY_REPLIES,
        "if context.recovering or self._execution.is_over:",
        "if context.recovering:",
    ),
    Mutant(
        "early replies: during a repair",
        _REPLICA,
        "        if not self._replacement.under_way:\n            self._early_replies.send()",
        "        self._early_replies.send()",
    ),
    Mutant(
        "early replies: to a batch of many operations",
        _EARLY_REPLIES,
        "0 < operations <= EARLY_OPERATIONS_MAX",
        "0 < operations",
    ),
    Mutant(
        "early replies: a service that is not deterministic goes unnoticed",
        _EARLY_REPLIES,
        "if is_same_batch and executed",
        "if False and executed",
    ),
    Mutant(
        "early replies: another batch counts against the service",
        _EARLY_REPLIES,
        "if is_same_batch and executed",
        "if executed",
    ),
    Mutant(
        "early replies: a backup does not time a stalled batch",
        _REPLICA,
        "() if self._ordering.is_primary else self._early_replies.owed()",
        "()",
    ),
    Mutant(
        "early replies: the prepared certificate is a late record",
        _ORDERING,
        "effects.Prepared(slot.prepared, commit))",
        "effects.Prepared(slot.prepared, commit), is_late=True)",
    ),
    Mutant(
        "early replies: f + 1 are enough", _COLLECTOR, "if equal >= self._quorum else", "if equal >= self._needed else"
    ),
    Mutant(
        "early replies: those of different views add up",
        _COLLECTOR,
        "other == reply for",
        "other.outcome == reply.outcome for",
    ),
    Mutant(
        "early replies: count as replies",
        _COLLECTOR,
        "if len(equal) >= self._needed else",
        "if len(equal) + len(self._early) >= self._needed else",
    ),
    Mutant(
        "early replies: about any request",
        _COLLECTOR,
        "if not 0 <= sender < self._n or not self._answers(reply.outcome):",
        "if not 0 <= sender < self._n:",
    ),
    Mutant(
        "early replies: taken for a call that wants a receipt",
        "bft/client/protocol/dispatcher.py",
        " or exchange.vouchers is not None:",
        ":",
    ),
    Mutant("dry run: ignores what is due", _EXECUTOR, " or (due_ns is not None and due_ns <= time_ns):", ":"),
    Mutant("dry run: executes a request twice", _EXECUTOR, "            session.mark(m.number, m.acked)\n", ""),
    Mutant("dry run: marks the real session", _EXECUTOR, "session.without_outcomes()", "session"),
    Mutant("dry run: a result of any size", _EXECUTOR, " or size > EARLY_RESULT_BYTES_MAX", ""),
    Mutant("dry run: a range misses earlier writes", _EXECUTOR, " or not dry_run.is_exact", ""),
    Mutant("dry run: writes to the real tree", _KEY_SPACE, "(self._prefix, overlay,", "(self._prefix, self._tree,"),
    Mutant("dry run: prices a path after a write", "bft/state/overlay.py", "if self._written:", "if False:"),
    Mutant(
        "work: a restart forgets the long keys", _STATE, 'long_keys=int.from_bytes(long_keys or b"")', "long_keys=0"
    ),
    Mutant(
        "work: a query pays for the batch",
        _KEY_SPACE,
        "self._paid = None if is_even else PaidNodes(self.rules.prices)",
        "self._paid = self._paid_by_batch",
    ),
    Mutant("dry run: uses up the real quotas", _KEY_SPACE, "else self._quotas.copy()", "else self._quotas"),
    Mutant("late votes: behind any COMMIT", _LATE_VOTES, "self._context.id in before.commits", "bool(before.commits)"),
    Mutant("late votes: right after a checkpoint", _LATE_VOTES, "return is_kept and before", "return before"),
    Mutant("late votes: a backup in doubt votes", _ORDERING, " or slot.seq in self.late_votes.in_doubt", ""),
    Mutant(
        "late votes: a primary in doubt stays in its view",
        _REPLICA,
        "elif self._ordering.late_votes.in_doubt and self._ordering.is_primary and not self._context.recovering:",
        "elif False:",
    ),
    Mutant(
        "late votes: a batch without a vote ends a backup's doubt",
        _LATE_VOTES,
        "if is_primary else me in slot.prepares",
        "if is_primary else slot.header is not None",
    ),
    Mutant(
        "late votes: an orderly stop ends older doubts",
        _LATE_VOTES,
        "self._without_vote() - self.in_doubt",
        "self._without_vote()",
    ),
    Mutant(
        "late votes: an orderly stop counts for ever",
        _LATE_VOTES,
        "effects.Stopped) else None",
        "effects.Stopped) else self._stopped",
    ),
    Mutant("late votes: an orderly stop counts for nothing", _LATE_VOTES, "-= self._stopped.not_voted", "-= set()"),
    Mutant("late votes: a stop counts in any view", _LATE_VOTES, " and self._stopped.view == self._current.view", ""),
    Mutant("late votes: a doubt outlasts the view", _ORDERING, "        self.late_votes.leave_view()\n", ""),
    Mutant(
        "late votes: a PRE-PREPARE in doubt shows amnesia", _AMNESIA, "proposed=in_doubt.union(", "proposed=frozenset("
    ),
    Mutant("late votes: a PREPARE in doubt shows amnesia", _AMNESIA, "prepared=in_doubt.union(", "prepared=frozenset("),
    Mutant(
        "late votes: a lost COMMIT is excused by a doubt", _AMNESIA, "committed=frozenset(", "committed=in_doubt.union("
    ),
    Mutant(
        "late votes: truncation keeps an old orderly stop",
        "bft/storage/records.py",
        "{RecordType.STOPPED, RecordType.ASKED",
        "{RecordType.ASKED",
    ),
    Mutant(
        "late votes: the node waits for no record",
        _OUTGOING,
        "self._is_urgent = True",
        "pass",
    ),
    Mutant(
        "late votes: the node notes no orderly stop",
        _OUTGOING,
        "self.persist(last, is_late=False)",
        "pass",
    ),
    Mutant("state: the scrub misses a lost block", _SCRUB, " + self._require(names_in(block))", ""),
    Mutant("state: blocks are deleted during a state transfer", _BLOCKS, "if not self.is_spared(name):", "if True:"),
    Mutant("state: a fetched block is not hashed", _STATE_SYNC, "else is_sound(name, block))", "else True)"),
    Mutant(
        "state: a stored block vouches for the blocks below",
        _STATE_SYNC,
        "if not is_record(block):",
        "if False:",
    ),
    Mutant("remnants: a part beyond the reach is complete", _REMNANTS, " and found[1] <= each.reached:", ":"),
    Mutant("remnants: a swept part is complete", _REMNANTS, " and each.swept <= found[0] and ", " and "),
    Mutant("remnants: a repair trusts the local blocks", _REMNANTS, "each.is_trusted = False", "pass"),
    Mutant("remnants: a tree in use is swept", _REMNANTS, " and each.top not in in_use:", ":"),
    Mutant(
        "remnants: nothing goes before the target is complete",
        _REMNANTS,
        "if span.low >= limit or",
        "if limit != END or",
    ),
    Mutant("remnants: a crash forgets them", _REMNANTS, "self.blocks.write(REMNANTS, row)", "pass"),
    Mutant(
        "remnants: an outstanding block counts as reached",
        _STATE_SYNC,
        "for name in self._outstanding]]",
        "for name in ()]]",
    ),
    Mutant(
        "remnants: a new target searches all blocks", _STATE_SYNC, "if self._remnants.is_complete(span):", "if False:"
    ),
    Mutant(
        "catch-up: nodes on a slow link are overdue",
        _TRANSFER,
        "transfer_timeout_ns, 2 * took_ns)",
        "transfer_timeout_ns, 0)",
    ),
    Mutant(
        "catch-up: batches on a slow link are overdue",
        _TRANSFER,
        "wait_max_ns = min(2 * took_ns,",
        "wait_max_ns = min(0,",
    ),
    Mutant("catch-up: a reader keeps a checkpoint for ever", _TRANSFER, " if now_ns < since_ns + age_max_ns]", "]"),
    Mutant("state: an export may end early", _SNAPSHOT, "if ahead != []:", "if ahead is None:"),
    Mutant(
        "state: a row's checksum is not compared",
        _BLOCK_FORMAT,
        "return content if row[-_CRC_BYTES:] == _crc32c(name + content).to_bytes(_CRC_BYTES) else None",
        "return content",
    ),
    Mutant("state: a block's checksum is not compared", _BLOCK_FORMAT, "if crc_of(name, found) != crc:", "if False:"),
    Mutant(
        "state: a start takes half of a copy",
        _BLOCK_FILE,
        "                finish_replacing(self.path)\n",
        "",
    ),
    Mutant("state: the index names blocks that are not synced", _BLOCK_FILE, "if runs and self._sync:", "if False:"),
    Mutant(
        "state: lost totals of the gaps mean an empty file",
        _BLOCK_FILE,
        'if self._reader.stat()["entries"]:',
        "if False:",
    ),
    Mutant(
        "state: the two rows of a gap are not compared",
        "bft/storage/gaps.py",
        'raise StateDamage("the two index rows that describe a gap do not agree")',
        "pass",
    ),
    Mutant(
        "state: writes do not wait for a slow disk",
        _BLOCK_FILE,
        "if self._waiting_bytes >= self._commit_bytes or self._is_at_limit:",
        "if False:",
    ),
    Mutant(
        "state: the replica does not wait for a snapshot that lags",
        _SAVES,
        "self._disk.wal_bytes - self._wal_bytes > LAG_BYTES_MAX",
        "False",
    ),
    Mutant("state: the replica waits for a snapshot on a full disk", _SAVES, " and not self._is_disk_full", ""),
    # the process around the core
    Mutant(
        "early replies: a dry run shows a key in the instant of its expiry",
        _EXECUTOR,
        "and due_ns <= time_ns",
        "and due_ns < time_ns",
    ),
    Mutant(
        "rounds: only the last record decides whether a round waits",
        _OUTGOING,
        "if not is_late:\n            self._is_urgent = True",
        "self._is_urgent = not is_late",
    ),
    Mutant(
        "rounds: a round without records overtakes the rounds that wait",
        _OUTGOING,
        "            if self._waiting:\n",
        "            if False:\n",
    ),
    Mutant("rounds: one sync releases all rounds", _OUTGOING, " and self._waiting[0].awaited <= self._synced", ""),
    Mutant(
        "rounds: any number of rounds wait for the disk", _OUTGOING, "self._written - self._synced > SYNCS_MAX", "False"
    ),
    Mutant(
        "rounds: the answer to a query does not wait for the disk",
        _ANSWERS,
        "self._outgoing.answer(connection, QueryAnswer",
        "self._outgoing.answer_at_once(connection, QueryAnswer",
    ),
    Mutant(
        "rounds: the newest checkpoint counts as durable",
        _SAVES,
        "seq, wal_bytes = self._commit or (None, 0)",
        "seq, wal_bytes = self._written, 0",
    ),
    Mutant(
        "rounds: a state that is not the certified one is saved",
        _SAVES,
        " and state.root == self._stable.root",
        "",
    ),
    Mutant(
        "journal: a segment is sealed without the certified tree",
        "bft/execution/kept_journal.py",
        " and files.unproven[first].root == end.root",
        "",
    ),
    Mutant(
        "journal: the limit removes nothing",
        "bft/execution/kept_journal.py",
        "if not self._is_too_large or (before is not None and first >= before):",
        "if True:",
    ),
    Mutant("journal: the disk's space is ignored", "bft/execution/kept_journal.py", " - use.used - HEADROOM_BYTES", ""),
    Mutant(
        "journal: a record's hash is not compared",
        "bft/journal/records.py",
        "self._hash.digest() != self._entries.pop().record",
        "not self._entries.pop()",
    ),
    Mutant(
        "journal: a repeated result is stored again",
        "bft/journal/records.py",
        "outcome.seq != seq or outcome.leaf in seen",
        "outcome.seq != seq",
    ),
    Mutant("journal: a salt needs no secret", "bft/journal/tree.py", " + self._secret + offset", " + offset"),
    Mutant(
        "journal: an entry lacks the state's root",
        "bft/journal/tree.py",
        'state if at == seq - 1 else b""',
        'b""',
    ),
    Mutant(
        "journal: a peer's entries are believed",
        "bft/replica/rounds/journal_fetch.py",
        "if head.after != attempt.end:",
        "if False:",
    ),
    Mutant(
        "journal: a peer may answer a byte at a time",
        "bft/replica/rounds/journal_fetch.py",
        "len(data) == min(CHUNK_BYTES, received[1].left) and ",
        "",
    ),
    Mutant(
        "journal: a peer's line is not verified",
        "bft/replica/rounds/journal_signatures.py",
        "if self._ports.verify(self._ports.keys[sender], text, signed.signature):",
        "if text:",
    ),
    Mutant(
        "journal: a line for another root is joined",
        "bft/replica/rounds/journal_signatures.py",
        " and each.root == own.root",
        "",
    ),
    Mutant(
        "journal: one line proves a checkpoint",
        "bft/common/proofs/journal.py",
        "Quorums.of(len(config.replicas)).weak",
        "1",
    ),
    Mutant(
        "journal: a line counts outside its epoch",
        "bft/common/proofs/journal.py",
        "        config = epochs.config_at(claim.size)\n",
        "        config = epochs.configs[0]\n",
    ),
    Mutant("journal: an idle cluster fills up at once", "bft/consensus/execution.py", " and due_ns <= clock_ns", ""),
    Mutant(
        "journal: the state's commit does not sync the segments",
        "bft/storage/directory.py",
        "snapshots.blocks.before_commit = self.journal.sync",
        "pass",
    ),
    Mutant(
        "rounds: a full disk is tried again without a pause",
        _SAVES,
        "(self._written is None or self._is_disk_full)",
        "self._written is None",
    ),
    Mutant(
        "rounds: a revoked client's new question is answered",
        _ROUNDS,
        "            self._disconnect_revoked()\n            if connection.is_open:",
        "            if connection.is_open:",
    ),
    Mutant(
        "rounds: a replica that does not know who is admitted answers",
        _ROUNDS,
        "if is_unknown and frame.type",
        "if False and frame.type",
    ),
    Mutant(
        "rounds: the core is not told who is throttled",
        _ROUNDS,
        "self._local.append(Throttled(self._throttled))",
        "pass",
    ),
    Mutant(
        "rounds: a tenant does not pay for its requests' surplus", _ROUNDS, "self._charge(effect.surpluses)", "pass"
    ),
    Mutant(
        "greeting: a dialler greets whoever answers",
        _GREETING,
        "            return []\n        if refusal and not",
        "            return [self._own]\n        if refusal and not",
    ),
    Mutant(
        "greeting: a dialler takes any replica for the one that it dialled",
        _GREETING,
        " and remote.replica != self._dialled",
        " and remote.replica is None",
    ),
    Mutant(
        "greeting: a HELLO opens a connection whose certificate was refused",
        _GREETING,
        "if self.refusal or self._remote is None",
        "if self._remote is None",
    ),
    Mutant(
        "greeting: a HELLO may name anybody",
        _GREETING,
        "(hello.role, hello.name) != (subject.role, subject.name)",
        "False",
    ),
    Mutant(
        "greeting: replicas do not compare their first values",
        _GREETING,
        "differences_between(own.first_values, hello.first_values,",
        "differences_between(own.first_values, own.first_values,",
    ),
    Mutant(
        "settings: a value has no bounds",
        "bft/governance/settings.py",
        "if not changeable[key].admits(value)",
        "if False",
    ),
    Mutant("settings: an adopted state's are not used", _IN_FORCE, "self._use_settings(settings)", "pass"),
    Mutant(
        "settings: a second change in a batch undoes the first",
        _IN_FORCE,
        "(self._pending_settings or self.settings)",
        "self.settings",
    ),
    Mutant("settings: old history stays under a lower limit", _KEY_VALUE, "review_history(ctx.store)", "pass"),
    Mutant("settings: the core keeps its first timeouts", _REPLICA, "        self._follow_timeouts()\n", ""),
    Mutant("settings: the pace of relays stays", _REPLICA, "self._pending.on_new_timeouts()", "pass"),
    Mutant(
        "connections: a peer's old connection stays", _CONNECTIONS, "self.close(self.outbound[peer], REPLACED)", "pass"
    ),
    Mutant(
        "connections: a revoked client keeps its connection",
        _CONNECTIONS,
        "        for connection in self.of_clients:\n",
        "        for connection in ():\n",
    ),
    Mutant(
        "connections: a key has any number of connections",
        _CONNECTIONS,
        "len(client.connections) >= CONNECTIONS_PER_CLIENT_MAX",
        "False",
    ),
    Mutant("accounts: an account has no limit", _ACCOUNTS, "if wanted > account.limits[resource]", "if False"),
    Mutant(
        "accounts: all tenants together have no limit",
        _ACCOUNTS,
        "while account.replica is None and",
        "while False and",
    ),
    Mutant(
        "accounts: a tenant evicts one that holds no more",
        _ACCOUNTS,
        "largest.used[resource] <= wanted",
        "largest.used[resource] < wanted",
    ),
    Mutant(
        "accounts: each name of a member has an account",
        _ACCOUNTS,
        "tenant_of(remote.subject.name)",
        "remote.subject.name",
    ),
    Mutant("accounts: freed room wakes no connection", _ACCOUNTS, "if account.blocked and size", "if False and size"),
    Mutant(
        "accounts: a frame's bytes are not reserved", _ACCOUNTS, "size = self.transport.unfinished_bytes", "size = 0"
    ),
    Mutant(
        "accounts: a connection that cannot be written is answered",
        _TURNS,
        "connection.used[OUTGOING] > UNWRITABLE_BYTES or ",
        "",
    ),
    Mutant(
        "accounts: frames are queued beyond the limit",
        _OUTGOING,
        "if not self._accounts.has_room(connection.account, OUTGOING)",
        "if False",
    ),
    Mutant(
        "rounds: copies of a request count as new requests",
        _ROUNDS,
        "effects or is_copy",
        "effects",
    ),
    Mutant(
        "accounts: questions wait beyond the limit",
        _ANSWERS,
        "if self._accounts.has_room(connection.account, WAITING, size):",
        "if True:",
    ),
    Mutant(
        "watches: watches wait beyond the limit",
        _WATCHES,
        "if not self._accounts.has_room(connection.account, WAITING, watching.size)",
        "if False",
    ),
    Mutant(
        "watches: progress overtakes the watches that are due",
        _WATCHES,
        "watcher.due[None] = None",
        "watcher.due[None] = None; watcher.due.move_to_end(None, last=False)",
    ),
    Mutant(
        "watches: a quiet watch outlives its right",
        _WATCHES,
        "if not (changes and is_permitted)",
        "if not changes",
    ),
    Mutant(
        "watches: changes that left the history wake no watch",
        _WATCHES,
        "if not (changes and is_permitted)",
        "if not is_permitted",
    ),
    Mutant(
        "turns: a turn reads all that has arrived",
        _TURNS,
        "while transport.is_readable and self._now_ns < until_ns",
        "while transport.is_readable",
    ),
    Mutant(
        "turns: a peer pays nothing for reading", _TURNS, "            return reading_ns\n", "            return 0\n"
    ),
    Mutant("turns: a useful frame pays for any padding", _TURNS, "max(0, reading_ns - _USEFUL_READING_NS)", "0"),
    Mutant("turns: the primary is throttled", _TURNS, "if account.replica != core.primary", "if True"),
    Mutant(
        "turns: a share is one of the clock, however starved the replica",
        _TURNS,
        "shares.on_work(self._now_ns - began_ns, cpu_ns - began_cpu_ns)",
        "pass",
    ),
    Mutant(
        "strangers: the oldest is evicted, whatever its network",
        _STRANGERS,
        "if counts[place.network] == most_in_a_network",
        "",
    ),
    Mutant("strangers: a silent socket evicts a handshake", _STRANGERS, " if each.is_silent)", ")"),
    Mutant("strangers: they take any part of the time", _STRANGERS, "part=_PART", "part=1"),
    Mutant(
        "net: a read decrypts all that has arrived",
        _CONNECTION,
        "self._settings.piece_bytes if self.is_open",
        "1 << 30 if self.is_open",
    ),
    Mutant(
        "net: a connection that is not open may send any amount",
        _CONNECTION,
        "self._received_bytes > self._greeting_bytes_max",
        "False",
    ),
    Mutant(
        "net: bytes after close_notify are kept",
        _CONNECTION,
        "  # close_notify\n                    self._socket.end_input()\n",
        "\n",
    ),
    Mutant(
        "net: unread input keeps a connection that takes nothing",
        _CONNECTION,
        " and last.acknowledged_bytes != before",
        "",
    ),
    Mutant(
        "net: the whole queue is encrypted for an end that does not read",
        _CONNECTION,
        "not (sock.unsent or sock.is_broken)",
        "not sock.is_broken",
    ),
    Mutant(
        "net: an HTTP request may have a longer head",
        "bft/common/net/http.py",
        "elif len(self._head) == HEAD_BYTES_MAX",
        "elif False",
    ),
    Mutant(
        "codec: a frame may be longer than its type allows",
        "bft/common/codec/splitter.py",
        "if length > bound",
        "if False",
    ),
    Mutant(
        "codec: one read returns any number of frames",
        "bft/common/codec/splitter.py",
        "if len(frames) == most",
        "if False",
    ),
    Mutant("codec: the items of a field may have any total length", _FLAT, "if size > self._together:", "if False:"),
    Mutant(
        "codec: a string's limit counts characters", _FLAT, "text(value, self.name, _length_max(self.kind))", "pass"
    ),
    Mutant("codec: a flat message's own check is skipped", _FLAT, "self.check(message)", "pass"),
    Mutant("codec: a flat message may contain a negative number", _FLAT, "return NATURAL", "return int"),
    Mutant("codec: every connection accepts every flat message", _FLAT, " if channel in each.channels", ""),
    Mutant("wire: a frame may be newer than its connection", _SPLITTER, "if version > self.wire_version:", "if False:"),
    Mutant(
        "wire: a newer type passes under an older version",
        _SPLITTER,
        "if version != INTRODUCED_IN[frame_type]:",
        "if version < FIRST_WIRE_VERSION:",
    ),
    Mutant(
        "wire: a listener prefers the oldest version",
        _WIRE_VERSIONS,
        "for version in WIRE_VERSIONS]",
        "for version in sorted(WIRE_VERSIONS)]",
    ),
    Mutant(
        "wire: an end without ALPN counts as new",
        _WIRE_VERSIONS,
        "versions.get(selected)",
        "versions.get(selected, max(WIRE_VERSIONS))",
    ),
    Mutant(
        "wire: a connection sends frames that are too new",
        _CONNECTION,
        "if frame[VERSION_OFFSET] <= self.wire_version:",
        "if True:",
    ),
    Mutant(
        "wire: a broadcast ignores the peers' versions",
        _OUTGOING,
        " or connection.transport.wire_version < version",
        "",
    ),
    Mutant(
        "wire: an administrator asks a replica that is too old",
        "bft/client/_direct/admin_connection.py",
        "raise BadResponse(_TOO_OLD)",
        "pass",
    ),
    Mutant(
        "codec: a client sends requests in another client's name",
        "bft/authenticator.py",
        "decoded.unverified.message.client != client_key",
        "False",
    ),
    # --- a wrong service
    Mutant(
        "service: the depth counts from the bottom of the stack",
        _CALL_STACK,
        "self.limit = _depth() - 1 + CALL_DEPTH_MAX",
        "self.limit = 2 * CALL_DEPTH_MAX",
    ),
    Mutant(
        "service: the store's calls count as depth",
        "bft/protocol/contract/call_stack.py",
        "_STORE_DEPTH: Final = 200",
        "_STORE_DEPTH: Final = 0",
    ),
    Mutant(
        "service: the pause of a failing timer is lost with the process",
        "bft/execution/timers.py",
        "_PAUSE.unpack(record) if record else _NO_PAUSE",
        "_NO_PAUSE",
    ),
    Mutant(
        "service: a replay may change the writes",
        "bft/execution/trace.py",
        "(a.results, a.writes) == (b.results, b.writes)",
        "a.results == b.results",
    ),
    Mutant(
        "service: only the batches in the WAL are compared",
        _RECENT_RESULTS,
        "if earlier is not None:",
        "if self._replayed is not None and earlier is not None:",
    ),
    Mutant(
        "service: a dry run binds the same process",
        _RECENT_RESULTS,
        "_digest(trace), is_binding=False)",
        "_digest(trace), is_binding=True)",
    ),
    Mutant(
        "service: a refused start has written traces",
        _RECENT_RESULTS,
        "            self._replayed.append(trace)\n",
        "            self._write(trace)\n",
    ),
    Mutant(
        "service: the results of a wrong state bind the next start",
        _RECENT_RESULTS,
        "            self._append(first, _DISOWNED)\n",
        "            pass\n",
    ),
    Mutant("service: any administrator gets digests", _EXAMINATION, "if not (has_replica or reads_all):", "if False:"),
    Mutant(
        "service: any administrator gets values",
        _EXAMINATION,
        "if not state.reads.may_read(question.key, client_name=name):",
        "if False:",
    ),
    Mutant(
        "service: any administrator gets arguments",
        _EXAMINATION,
        "    if reads_all:\n",
        "    if True:\n",
    ),
    Mutant(
        "service: one liar stops a rolling restart",
        "bft/ops/status/divergence.py",
        "vouched = set(quorums.agreed(",
        "vouched = set(Quorums.of(1).agreed(",
    ),
    Mutant(
        "service: a liar hides a difference behind invented ones",
        "bft/ops/status/divergence.py",
        "in counts if dissent > quorums.f]",
        "in counts if False]",
    ),
    # --- memory
    Mutant(
        "memory: fetched batches are executed during a state transfer",
        _REPLICA,
        "None if self._catch_up.transferring else committed",
        "committed",
    ),
    Mutant("memory: no batch is evicted", _REPLICA, "if self._held.is_full:", "if False:"),
    Mutant(
        "memory: a batch is evicted before the WAL has it",
        "bft/consensus/held_batches.py",
        "if batch.seq <= stable or self._wal.holds(batch.seq, batch.digest):",
        "if True:",
    ),
    Mutant(
        "memory: the archive offers batches that the WAL has dropped",
        "bft/consensus/executed_batches.py",
        "seq <= lost or ",
        "",
    ),
    Mutant(
        "memory: a start holds all batches of the WAL",
        "bft/consensus/recovery/replay.py",
        "if self._held.is_full:",
        "if False:",
    ),
    Mutant(
        "memory: a step executes a whole window",
        _REPLICA,
        "committed is None or self._step_room_bytes < 0",
        "committed is None",
    ),
    Mutant(
        "memory: committed batches wait for the next message",
        _REPLICA,
        "if self._step_room_bytes < 0 and self._next_committed() else",
        "if False else",
    ),
    Mutant(
        "memory: early proposals are only counted",
        "bft/consensus/early_messages.py",
        " or sizes[sender] > self._proposal_bytes_max",
        "",
    ),
    Mutant(
        "memory: a stalled primary takes relays for ever",
        _BATCHER,
        "if size > relayed_bytes_max(self._parameters, is_small=estimate.is_small):",
        "if False:",
    ),
    Mutant(
        "memory: a batch is read back without a look at its digest",
        "bft/storage/wal_batches.py",
        " and found[1].digest == digest",
        "",
    ),
    Mutant(
        "memory: an answer may have any number of large batches",
        "bft/common/codec/bodies.py",
        "if len(found) > 1 and size > limits.parameters.transfer_bytes_max:",
        "if False:",
    ),
    # --- typed services
    Mutant(
        "typed: a query that is sent as a call may write",
        "bft/service/typed.py",
        "ctx.read_only() if called.is_query else ctx",
        "ctx",
    ),
    Mutant(
        "typed: an operation that may write is a query", "bft/service/typed.py", "if not called.is_query:", "if False:"
    ),
    Mutant("typed: a role is not required", "bft/service/typed.py", "if role is not None:", "if False:"),
    Mutant(
        "typed: an operation exists before its version",
        "bft/service/typed.py",
        " or not called.exists_in(ctx.version):",
        ":",
    ),
    Mutant(
        "typed: the description is written for each query",
        "bft/service/typed.py",
        "    @cache  # any client may request this, and is charged only for the size of the answer\n",
        "",
    ),
    Mutant(
        "typed: the fast path takes any encoding",
        "bft/service/calls.py",
        "if codec.encodes_to(arguments, sent) or codec.encodes_to(self._decode_as_sent(call)[1], sent):",
        "if True:",
    ),
    Mutant("typed: the fast path takes escapes", "bft/service/calls.py", " and not _msgspec_may_err(call)", ""),
    Mutant(
        "typed: a record's code sees an unchecked scalar",
        "bft/service/calls.py",
        "not (codec.has_post_init and codec.write_scalars) and ",
        "",
    ),
    Mutant(
        "typed: a decimal at its bound is not checked",
        "bft/protocol/values/scalars.py",
        "_SCALING.add(below, unit)",
        "below",
    ),
    Mutant(
        "tables: a listing skips a pending migration",
        "bft/service/table_queries.py",
        "(not migration.is_complete or migration.set_aside > 0)",
        "migration.set_aside > 0",
    ),
    Mutant(
        "terms: registrations set the par",
        "bft/consensus/liveness/terms.py",
        "if pending.request.message.kind is RequestKind.REGISTER:",
        "if False:",
    ),
    Mutant(
        "work: the tree's shape throttles nobody",
        "bft/execution/executor.py",
        "surplus += self.state.take_uncharged_cost()",
        "self.state.take_uncharged_cost()",
    ),
    Mutant(
        "typed: the fast path takes a later version's argument",
        "bft/service/calls.py",
        "has_retired else self.arguments.newest",
        "has_retired else 1",
    ),
    Mutant(
        "typed: the fast path lets a record's bug out",
        "bft/service/calls.py",
        "except Exception:  # noqa: BLE001, S110",
        "except ValueError:  # noqa: BLE001, S110",
    ),
    Mutant(
        "typed: the check takes any order of arguments",
        "bft/service/calls.py",
        "self.arguments.schema(version)) != call:",
        "self.arguments.schema(version)) is None:",
    ),
    Mutant(
        "typed: a short call's check is free",
        "bft/protocol/contract/canonical.py",
        "prices.checked_value * values",
        "prices.checked_value * values if size > DIGITS_MAX else 0",
    ),
    Mutant("typed: a call has any depth", "bft/protocol/contract/canonical.py", "not is_shallow(data) or ", ""),
    Mutant(
        "typed: a call has needless escapes",
        "bft/protocol/contract/canonical.py",
        "if dumps_in_order(value) != data:",
        "if False:",
    ),
    Mutant(
        "typed: a receipt shows letters of any alphabet", "bft/protocol/contract/canonical.py", "{value!a}", "{value!r}"
    ),
    Mutant(
        "typed: an unknown field is skipped",
        "bft/protocol/values/schema.py",
        "if key not in properties]:",
        "if False]:",
    ),
    Mutant(
        "typed: a pattern may depend on Unicode's tables",
        "bft/protocol/values/schema.py",
        '_UNICODE_SYNTAX.search(pattern.replace("\\\\\\\\", ""))',
        "False",
    ),
    Mutant("typed: a union keeps Python's order", "bft/protocol/values/schema.py", "sorted(same, key=_tag)", "same"),
    Mutant(
        "typed: a later version's field is stored",
        "bft/protocol/values/codec.py",
        "self.declaration(ctx.version)",
        "self.declaration(self.newest)",
    ),
    Mutant(
        "typed: a subclass's fields are stored",
        "bft/protocol/values/encoder.py",
        "            read = found.read\n",
        "            if isinstance(value, Struct) and len(value.__struct_fields__) > len(writers):\n"
        "                return dumps_in_order(value)\n"
        "            read = found.read\n",
    ),
    Mutant(
        "typed: a stored number has any length",
        "bft/protocol/values/encoder.py",
        "if not -_NUMBER_END < number < _NUMBER_END:",
        "if False:",
    ),
    Mutant(
        "typed: a slash in a key reaches into the next part",
        "bft/protocol/values/keys.py",
        '.replace(b"/", b"%2F")',
        "",
    ),
    Mutant(
        "typed: a page begins before its first part",
        "bft/service/tables.py",
        'max(start, self._key(ctx, after) + b"\\0")',
        'self._key(ctx, after) + b"\\0"',
    ),
    Mutant(
        "typed: a topic's key is the beginning of others",
        "bft/service/topics.py",
        'escaped(key) + b"/"',
        "escaped(key)",
    ),
    Mutant(
        "typed: a tenant keeps its turn for timers",
        "bft/service/timers.py",
        'max(following[0][0].split(b"/")[2], _time(clock_ns))',
        'following[0][0].split(b"/")[2]',
    ),
    Mutant(
        "typed: each name has a turn for timers",
        "bft/service/timers.py",
        "escaped(tenant_of(scheduled.client_name))",
        "escaped(scheduled.client_name)",
    ),
    Mutant(
        "typed: a timer can be set in the past", "bft/service/timers.py", "max(at_ns, clock_ns + 1)", "max(at_ns, 0)"
    ),
    # --- a request's budget, and prices
    Mutant("a stretched request keeps the full limit of work", _REQUEST_BUDGET, "self.cost > self._amount:", "False:"),
    Mutant("a small request's budget stretches", _REQUEST_BUDGET, " if work_max is None else 1", ""),
    Mutant(
        "a postponed operation is free",
        _REQUEST_BUDGET,
        "        self.cost += max(0, self.operation_work_max) // self._prices.work_per_cost_unit\n",
        "",
    ),
    Mutant(
        "a timer's writes are kept for free", "bft/execution/timers.py", "keys.surcharge(keys.keeping_work)", "pass"
    ),
    # --- ordered queries
    # --- disk space
    Mutant(
        "disk: the no-op is judged", _EXECUTOR, " or (request.kind, request.operations) in (NO_OP, URGENT_NO_OP)", ""
    ),
    Mutant(
        "disk: a request without a session passes",
        _EXECUTOR,
        "            return None\n        dry_run = self",
        "            return DiskCost()\n        dry_run = self",
    ),
    Mutant(
        "disk: unsaved blocks grow on a full disk",
        _BLOCK_FILE,
        "if self._is_at_limit:\n                raise",
        "if False:\n                raise",
    ),
    Mutant(
        "disk: gaps count as used",
        _DISK_GUARD,
        "use.free + use.gaps - use.slivers - use.unsaved",
        "use.free - use.unsaved",
    ),
    Mutant("disk: slivers count as free", _DISK_GUARD, " - use.slivers", ""),
    Mutant("disk: one replica's claim refuses writes", _DISK_GUARD, "rooms[: self._quorum][-1]", "rooms[-1]"),
    Mutant("disk: a request may add more than its dry run", _DISK_GUARD, "if estimate is not None:", "if False:"),
    Mutant(
        "disk: queued requests pass",
        _PENDING_REQUESTS,
        "return pending.disk_estimate is not None and",
        "return pending.disk_estimate is None or",
    ),
    Mutant(
        "disk: backups refuse the empty batches",
        _EMPTY_BATCHES,
        "            or self._execution.frees_space(seq)\n",
        "",
    ),
    Mutant(
        "disk: a copy misses the last commit",
        "bft/storage/defragmentation.py",
        "file.is_committing() or not copy.is_complete",
        "not copy.is_complete or file.is_committing()",
    ),
    Mutant(
        "release: code that is not approved executes",
        _RUNNING_RELEASE,
        "return Readiness.NEEDS_OPERATOR, str(error)",
        "return Readiness.READY, str(error)",
    ),
    Mutant(
        "release: the old code is dropped before the switch is saved",
        "bft/storage/release_note.py",
        "if checkpoint >= self.switched_at:",
        "if True:",
    ),
    Mutant(
        "release: a replica is ready with other declarations",
        _RUNNING_RELEASE,
        " and not self.obstacle_to(successor)",
        "",
    ),
    Mutant(
        "release: anybody can state an override",
        "bft/governance/releases.py",
        " and statement.client in replicas",
        "",
    ),
    Mutant(
        "release: a proposal needs no published bytes",
        "bft/governance/admin_commands.py",
        "self._require_published(self._next_release(proposal.command).code)",
        "self._next_release(proposal.command)",
    ),
    Mutant(
        "release: one replica puts it in force",
        "bft/governance/admin_commands.py",
        "if not call.is_complete:",
        "if False:",
    ),
    Mutant("release: hidden files count", "bft/releases/release.py", ' and not part.startswith(b".")', ""),
    Mutant("savepoint: events stay", "bft/execution/workspace.py", "self._events.return_to(self._emitted)", "pass"),
    Mutant(
        "savepoint: the quota stays used",
        "bft/state/keyspace.py",
        "self._quotas.return_to(savepoint.usage)",
        "pass",
    ),
    Mutant(
        "query: a query that is sent as a call enters the state",
        "bft/execution/executor.py",
        "if not any(are_queries):",
        "if True:",
    ),
    Mutant(
        "typed: a later value is stored",
        "bft/protocol/values/encoder.py",
        "            if type(choice) is not expected or choice not in texts:\n",
        "            if type(choice) is expected and choice not in texts:\n"
        "                return dumps_in_order(choice)\n"
        "            if type(choice) is not expected:\n",
    ),
    Mutant("date: steps back", "bft/execution/executor.py", "max(self.state.position.now_ns, wall_ns)", "wall_ns"),
    Mutant(
        "date: a restart forgets the greatest time",
        "bft/execution/executor.py",
        "int.from_bytes(latest or wall)",
        "int.from_bytes(wall)",
    ),
    Mutant("ready: a recovering peer counts as a voter", "bft/consensus/voters.py", " and status.clock_ns", ""),
    Mutant("ready: a silent peer counts as a voter", "bft/consensus/voters.py", "heard_ns > since_ns and ", ""),
    Mutant(
        "restart: the WAL is executed without the first state",
        _RECOVERY,
        "has_state=paused_at > 0 or not is_lost",
        "has_state=True",
    ),
    Mutant("users: any client may name one", "bft/service/typed.py", "ctx.require(ACT_FOR_USERS)", "pass"),
    Mutant("index: an old entry stays", "bft/service/tables.py", "if new.get(index) != value:", "if False:"),
    Mutant("index: is read before it is complete", "bft/service/tables.py", "if not is_filled and", "if False and"),
    Mutant(
        "migration: converts a row twice",
        "bft/service/tables.py",
        "if generation < each.since <= ctx.version]",
        "if each.since <= ctx.version]",
    ),
    Mutant(
        "pages: a cursor leads out of the range", "bft/service/pages.py", 'max(start, last + b"\\0")', 'last + b"\\0"'
    ),
    Mutant(
        "sealed: any opening will do",
        "bft/service/sealed.py",
        "if self._commitment(opening, place) != sealed.commitment:",
        "if False:",
    ),
    Mutant(
        "timers: a fetched state keeps the old due time",
        "bft/execution/timers.py",
        "else _NO_PAUSE\n        self._is_stale = True",
        "else _NO_PAUSE",
    ),
    Mutant(
        "store: a rollback keeps a later refusal for space",
        "bft/execution/replicated_state.py",
        "= None if space is None",
        "= self._workspace.space_at_refusal if space is None",
    ),
    Mutant(
        "events: a savepoint keeps the undone bytes",
        "bft/execution/event_log.py",
        "return len(self._pending), dict(self._held)",
        "return len(self._pending), self._held",
    ),
    Mutant(
        "confinement: a set iterates in the order of its hashes",
        "bft/releases/confinement/sets.py",
        "return iter(_sorted([*set.__iter__(self)]))",
        "return set.__iter__(self)",
    ),
    Mutant(
        "confinement: a call may read a hidden input",
        "bft/releases/confinement/guards.py",
        "    if CALL.lasting:\n        refuse(text)",
        "    if False:\n        refuse(text)",
    ),
    Mutant(
        "confinement: a call may assign to a lasting object",
        "bft/releases/confinement/guards.py",
        "refuse(names.read_only(CALL.lasting[key]))",
        "pass",
    ),
    Mutant(
        "confinement: a changed row need not be saved",
        "bft/protocol/contract/confined_call.py",
        "call.require_saved_rows()",
        "pass",
    ),
    Mutant(
        "confinement: a call has twice its steps",
        "bft/protocol/contract/confined_call.py",
        "repeat(True, CALL_STEPS_MAX)",
        "repeat(True, 2 * CALL_STEPS_MAX)",
    ),
)
