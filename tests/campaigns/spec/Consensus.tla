------------------------------ MODULE Consensus ------------------------------
(* What a correct replica may write to its WAL and send.  Read it beside docs/consensus.md.

   The network keeps every message for ever, and a replica acts on any of the messages or on
   none.  The faulty replicas take no steps: they have always sent whatever helps them, but
   they forge no signature.

   Nobody learns of an ordinary record before the record is on disk.  So one step writes the
   record, syncs it and sends its message, and a power loss before the sync is a power loss
   before the step.  Only a late vote is sent first, and waits in the tail of the WAL. *)
EXTENDS Integers, FiniteSets, Sequences

CONSTANTS N, Faulty,            \* the replicas are 0 .. N - 1
          K, L,                 \* the checkpoint interval, and the distance between the watermarks
          Views, Seqs, Batches  \* sets of numbers; Seqs and Batches begin at 1

VARIABLES disk,   \* of each replica: what a replay finds in the durable prefix of the WAL
          tail,   \* of each replica: the late votes that are not on disk yet, oldest first
          doubt,  \* of each replica, in memory: the sequence numbers at which it abstains
          sent    \* the messages of the correct replicas

Correct == (0 .. N - 1) \ Faulty
Primary(v) == v % N
IsQuorum(replicas) == Cardinality(replicas) >= (N + ((N - 1) \div 3) + 2) \div 2
Null == 0
Digests == Batches \cup {Null}
Max(numbers) == CHOOSE x \in numbers : \A y \in numbers : y <= x
Place(v, s, b) == [view |-> v, seq |-> s, batch |-> b]

EmptyDisk == [view |-> 0, active |-> TRUE,
              low |-> 0,            \* the stable checkpoint
              reproposed |-> {},    \* the places of the view's NEW-VIEW
              votes |-> {},         \* the places of the own first-phase votes in the view
              certificates |-> {},  \* for each sequence number, the place of the last own COMMIT
              stopped |-> FALSE,    \* a `Stopped` record, and no `SigningResumed` after it
              notVoted |-> {}]      \* the sequence numbers in that record, while its view lasts
Init == /\ disk = [r \in Correct |-> EmptyDisk]
        /\ tail = [r \in Correct |-> <<>>]
        /\ doubt = [r \in Correct |-> {}]
        /\ sent = {}

-------------------------------------------------------------------------------
(* What the messages prove.  A VOTE is the primary's PRE-PREPARE or a backup's PREPARE. *)

Message(type, r, p) == [type |-> type, replica |-> r, place |-> p]
Senders(type, p) == Faulty \cup {r \in Correct : Message(type, r, p) \in sent}

IsProposed(p) == Primary(p.view) \in Senders("VOTE", p)
IsPrepared(p) == IsProposed(p) /\ IsQuorum(Senders("VOTE", p))
Committed(s) == {b \in Digests : \E v \in Views : IsQuorum(Senders("COMMIT", Place(v, s, b)))}
IsExecutable(s) == {t \in 1 .. s : Committed(t) = {}} = {}
StateAt(s) == Place(0, s, Null)  \* a CHECKPOINT has no view, and its root follows from the batches
IsStable(s) == s = 0 \/ IsQuorum(Senders("CHECKPOINT", StateAt(s)))

(* The WAL keeps its order: a record reaches the disk only after all late votes before it. *)
Write(r, contents) == tail[r] = <<>> /\ disk' = [disk EXCEPT ![r] = contents] /\ UNCHANGED tail
Send(messages) == sent' = sent \cup messages
MaySign(r) == ~disk[r].stopped
IsCurrent(r, p) == /\ disk[r].active /\ disk[r].view = p.view
                   /\ disk[r].low < p.seq /\ p.seq <= disk[r].low + L

-------------------------------------------------------------------------------
(* The normal case: bft/consensus/ordering.py and late_votes.py. *)

SeqsOf(places) == {p.seq : p \in places}
CommitsInView(r) == {c \in disk[r].certificates : c.view = disk[r].view}
SurvivesTruncation(s) == s % K # 0
LateSeqs(r) == {s + 1 : s \in {t \in SeqsOf(CommitsInView(r)) : SurvivesTruncation(t)}}
MayBeLate(r, s) == s \in LateSeqs(r)
Abstains(r, s) == IF r = Primary(disk[r].view) THEN doubt[r] # {} ELSE s \in doubt[r]

MayVote(r, p) ==
  /\ MaySign(r) /\ IsCurrent(r, p) /\ ~Abstains(r, p.seq)
  /\ p.seq \notin SeqsOf(disk[r].votes \cup {tail[r][i] : i \in DOMAIN tail[r]})
  /\ p.seq \in SeqsOf(disk[r].reproposed) => p \in disk[r].reproposed
  /\ r # Primary(p.view) => IsProposed(p)

Vote(r, p) ==  \* record `Accepted`
  /\ MayVote(r, p)
  /\ Write(r, [disk[r] EXCEPT !.votes = @ \cup {p}])
  /\ Send({Message("VOTE", r, p)}) /\ UNCHANGED doubt

VoteLate(r, p) ==  \* the same record, with `is_late`
  /\ MayBeLate(r, p.seq) /\ MayVote(r, p)
  /\ tail' = [tail EXCEPT ![r] = Append(@, p)]
  /\ Send({Message("VOTE", r, p)}) /\ UNCHANGED <<disk, doubt>>

Sync(r) ==
  /\ tail[r] # <<>>
  /\ disk' = [disk EXCEPT ![r].votes = @ \cup {Head(tail[r])}]
  /\ tail' = [tail EXCEPT ![r] = Tail(@)] /\ UNCHANGED <<doubt, sent>>

(* A COMMIT needs no vote of the same replica, so a backup in doubt may send a COMMIT. *)
WithCertificate(r, p) == [disk[r] EXCEPT !.certificates = {c \in @ : c.seq # p.seq} \cup {p}]
Commit(r, p) ==  \* record `Prepared`
  /\ MaySign(r) /\ IsCurrent(r, p) /\ IsPrepared(p)
  /\ Write(r, WithCertificate(r, p))
  /\ Send({Message("COMMIT", r, p)}) /\ UNCHANGED doubt

-------------------------------------------------------------------------------
(* Results: bft/consensus/early_replies.py and bft/client/protocol/collector.py.
   A result is a function of the batches up to its sequence number. *)

MayForetell(r, p) == Message("COMMIT", r, p) \in sent  \* so the certificate is on disk
IsNext(s) == IsExecutable(s - 1)
ReplyEarly(r, p) ==
  /\ MayForetell(r, p) /\ IsNext(p.seq)
  /\ Send({Message("EARLY-REPLY", r, p)}) /\ UNCHANGED <<disk, tail, doubt>>

IsForetold(s, b) == \E v \in Views : IsQuorum(Senders("EARLY-REPLY", Place(v, s, b)))
(* The batches at s whose results a client may accept: on early replies, or on REPLYs. *)
Accepted(s) == {b \in Digests : IsForetold(s, b)} \cup (IF IsExecutable(s) THEN Committed(s) ELSE {})

-------------------------------------------------------------------------------
(* Checkpoints: bft/consensus/checkpoints.py. *)

MayCheckpoint(r, s) == MaySign(r) /\ s % K = 0 /\ s > disk[r].low /\ IsExecutable(s)
Checkpoint(r, s) ==  \* record `CheckpointTaken`
  /\ MayCheckpoint(r, s)
  /\ Write(r, disk[r])
  /\ Send({Message("CHECKPOINT", r, StateAt(s))}) /\ UNCHANGED doubt

Above(s, places) == {p \in places : p.seq > s}
Truncate(r, s) ==  \* record `Stable`; a replay ignores the records up to s from now on
  /\ s > disk[r].low /\ IsStable(s)
  /\ Write(r, [disk[r] EXCEPT !.low = s, !.reproposed = Above(s, @), !.votes = Above(s, @),
                              !.certificates = Above(s, @)])
  /\ UNCHANGED <<doubt, sent>>

-------------------------------------------------------------------------------
(* The view change: bft/consensus/view_change.py and new_view.py. *)

ViewChange(r, v, low, certificates) ==
  [type |-> "VIEW-CHANGE", replica |-> r, view |-> v, low |-> low, certificates |-> certificates]
OwnViewChange(r, v) == ViewChange(r, v, disk[r].low, disk[r].certificates)
IsValid(m) == IF m.replica \in Correct THEN m \in sent
              ELSE IsStable(m.low) /\ \A c \in m.certificates : c.view < m.view /\ IsPrepared(c)

Start(viewChanges) == Max({m.low : m \in viewChanges})
Reproposals(v, viewChanges) ==
  LET low == Start(viewChanges)
      shown == UNION {m.certificates : m \in viewChanges}
      Best(here) == IF here = {} THEN Null
                    ELSE (CHOOSE c \in here : \A other \in here : other.view <= c.view).batch
  IN {Place(v, s, Best({c \in shown : c.seq = s})) : s \in low + 1 .. Max({low} \cup SeqsOf(shown))}

ChangeView(r, v, active, reproposed, votes) ==
  /\ Write(r, [disk[r] EXCEPT !.view = v, !.active = active, !.reproposed = reproposed,
                              !.votes = votes, !.notVoted = {}])
  /\ doubt' = [doubt EXCEPT ![r] = {}]

Leave(r, v) ==  \* record `LeftView`; at any time, because timers are left out
  /\ MaySign(r) /\ v > disk[r].view
  /\ ChangeView(r, v, FALSE, {}, {})
  /\ Send({OwnViewChange(r, v)})

Enter(r, v, viewChanges) ==  \* record `EnteredView`; the NEW-VIEW holds the primary's votes
  LET reproposed == Reproposals(v, viewChanges)
      newView == [type |-> "NEW-VIEW", view |-> v, low |-> Start(viewChanges), places |-> reproposed]
      votes == IF r = Primary(v) THEN reproposed ELSE {}
  IN /\ v > disk[r].view \/ (v = disk[r].view /\ ~disk[r].active)
     /\ IF r = Primary(v) THEN MaySign(r) ELSE Primary(v) \in Correct => newView \in sent
     /\ IsQuorum({m.replica : m \in viewChanges})
     /\ {m \in viewChanges : m.view = v /\ IsValid(m)} = viewChanges
     /\ disk[r].low >= newView.low
     /\ ChangeView(r, v, TRUE, Above(disk[r].low, reproposed), Above(disk[r].low, votes))
     /\ Send(IF r = Primary(v) THEN {newView} \cup {Message("VOTE", r, p) : p \in votes} ELSE {})

-------------------------------------------------------------------------------
(* Stop and restart: bft/consensus/late_votes.py and replay.py. *)

WithoutVote(r) == LateSeqs(r) \ SeqsOf(disk[r].votes)
NotVoted(r) == WithoutVote(r) \ doubt[r]
Stop(r) ==  \* record `Stopped`
  /\ Write(r, [disk[r] EXCEPT !.stopped = TRUE, !.notVoted = NotVoted(r)])
  /\ UNCHANGED <<doubt, sent>>

Doubts(r) == WithoutVote(r) \ disk[r].notVoted
Restart(r) ==  \* after a stop, or after a power loss at any time: the tail is gone
  /\ tail' = [tail EXCEPT ![r] = <<>>]
  /\ doubt' = [doubt EXCEPT ![r] = Doubts(r)]
  /\ UNCHANGED <<disk, sent>>

Resume(r) ==  \* record `SigningResumed`
  /\ Write(r, [disk[r] EXCEPT !.stopped = FALSE, !.notVoted = {}])
  /\ UNCHANGED <<doubt, sent>>

-------------------------------------------------------------------------------
(* The invariants. *)

Agreement == \A s \in Seqs : Cardinality(Committed(s) \cup Accepted(s)) <= 1

(* No correct replica casts two votes at one place, so no evidence against it exists. *)
OneVote == \A m \in sent : m.type \in {"VOTE", "COMMIT"} =>
             \A b \in Digests \ {m.place.batch} : [m EXCEPT !.place.batch = b] \notin sent

(* The batches with which a later view can fill s, if all replicas lose power now. *)
Outlook(s) ==
  LET v == Max(Views) + 1
      lies == {{}} \cup {{c} : c \in {p \in [view : Views, seq : {s}, batch : Digests] : IsPrepared(p)}}
      Shown(r, lie) == IF r \in Correct THEN OwnViewChange(r, v) ELSE ViewChange(r, v, 0, lie)
      Fill(viewChanges) ==
        LET here == {p.batch : p \in {q \in Reproposals(v, viewChanges) : q.seq = s}}
        IN IF Start(viewChanges) >= s THEN Committed(s) ELSE IF here = {} THEN Digests ELSE here
  IN UNION {Fill({Shown(r, lie) : r \in quorum}) :
              quorum \in {replicas \in SUBSET (0 .. N - 1) : IsQuorum(replicas)}, lie \in lies}

(* An accepted result is never lost: its batch, and every batch before it, is final. *)
Durability == \A s \in Seqs : Accepted(s) # {} =>
                Outlook(s) = Accepted(s) /\ \A t \in 1 .. s - 1 : Cardinality(Outlook(t)) = 1
===============================================================================
