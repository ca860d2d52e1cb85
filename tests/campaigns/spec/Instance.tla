------------------------------ MODULE Instance ------------------------------
(* The schedules that TLC explores, and the rules of Consensus in weakened forms.
   tests/campaigns/spec/cases.py gives the constants. *)
EXTENDS Consensus

CONSTANTS Contested,   \* all Batches compete here; elsewhere all replicas have voted for batch 1
          Restarting,  \* the replicas that stop and lose power, any number of times
          Truncating   \* the replicas that learn of stable checkpoints

Begin == LET voted == {Place(0, s, 1) : s \in Seqs \ Contested}
         IN /\ disk = [r \in Correct |-> [EmptyDisk EXCEPT !.votes = voted]]
            /\ tail = [r \in Correct |-> <<>>] /\ doubt = [r \in Correct |-> {}]
            /\ sent = {Message("VOTE", r, p) : r \in Correct, p \in voted}

Latest == Max({disk[r].view : r \in Correct})
Offered(r) == disk[r].reproposed \cup disk[r].votes \cup [view : {disk[r].view}, seq : Contested, batch : Batches]
PreparedBefore(v) == {p \in [view : 0 .. v - 1, seq : Seqs, batch : Digests] : IsPrepared(p)}

(* Every quorum of VIEW-CHANGEs for v, with everything that the faulty replicas can prove. *)
Quorums(v) ==
  LET true == {m \in sent : m.type = "VIEW-CHANGE" /\ m.view = v}
      proofs == {cs \in SUBSET PreparedBefore(v) : Cardinality(SeqsOf(cs)) = Cardinality(cs)}
      lies == {{ViewChange(r, v, low, cs) : r \in Faulty} :
                 low \in {s \in Seqs \cup {0} : IsStable(s)}, cs \in proofs}
  IN {ms \in UNION {SUBSET (true \cup lie) : lie \in lies} : IsQuorum(ms)}

(* Quorums with the same start and the same re-proposals lead to the same state. *)
DistinctQuorums(v) ==
  LET all == {<<Start(ms), Reproposals(v, ms), ms>> : ms \in Quorums(v)}
  IN {(CHOOSE x \in all : <<x[1], x[2]>> = effect)[3] : effect \in {<<x[1], x[2]>> : x \in all}}

Step(r) ==
  \/ \E p \in Offered(r) :
       Vote(r, p) \/ (r \in Restarting /\ VoteLate(r, p)) \/ (p \notin disk[r].certificates /\ Commit(r, p))
  \/ r \in Truncating /\ \E s \in Seqs : Truncate(r, s)
  \/ ~disk[r].active /\ \E ms \in DistinctQuorums(Latest) : Enter(r, Latest, ms)
  \/ r \in Restarting /\ (Sync(r) \/ Stop(r) \/ Restart(r) \/ Resume(r))

(* Two reductions.  An early reply or a CHECKPOINT disables no step, so each leaves as soon as it may.
   Nothing in a view depends on a later view's votes, and one more VIEW-CHANGE only helps the
   adversary, so the replicas leave a view one right after the other. *)
Next ==
  LET replies == {[m EXCEPT !.type = "EARLY-REPLY"] : m \in {x \in sent : x.type \in {"VOTE", "COMMIT"}}}
      due == {m \in replies \ sent : MayForetell(m.replica, m.place) /\ IsNext(m.place.seq)}
      checkpoints == {<<r, s>> \in Correct \X Seqs :
                        MayCheckpoint(r, s) /\ tail[r] = <<>> /\ Message("CHECKPOINT", r, StateAt(s)) \notin sent}
      behind == {r \in Correct : disk[r].view < Latest}
  IN IF due # {} THEN LET m == CHOOSE x \in due : TRUE IN ReplyEarly(m.replica, m.place)
     ELSE IF checkpoints # {} THEN LET c == CHOOSE x \in checkpoints : TRUE IN Checkpoint(c[1], c[2])
     ELSE IF behind # {} THEN Leave(Max(behind), Latest)
     ELSE \/ \E r \in Correct : Step(r)
          \/ /\ Latest + 1 \in Views /\ \A r \in Correct : tail[r] = <<>> /\ MaySign(r)
             /\ Leave(Max(Correct), Latest + 1)

(* Of an earlier view's VOTEs only the prepared places still matter, and its view change does not. *)
Essence ==
  LET v == Latest
      IsOld(m) == CASE m.type = "VOTE" -> m.place.view < v
                    [] m.type \in {"VIEW-CHANGE", "NEW-VIEW"} -> m.view < v
                    [] OTHER -> FALSE
  IN <<disk, tail, doubt, {m \in sent : ~IsOld(m)}, PreparedBefore(v)>>

-------------------------------------------------------------------------------
(* Each definition below replaces one of Consensus, and TLC has to find a violation. *)

Always1(x) == TRUE
Always2(x, y) == TRUE
NotVotedDespiteDoubt(r) == WithoutVote(r)
OnlyBackupsAbstain(r, s) == r # Primary(disk[r].view) /\ s \in doubt[r]
OnlyPrimaryAbstains(r, s) == r = Primary(disk[r].view) /\ doubt[r] # {}
NewDoubtsOnly(r) == WithoutVote(r) \ (disk[r].notVoted \cup doubt[r])
DoubtsWithoutCommit(r) == WithoutVote(r) \ (disk[r].notVoted \cup SeqsOf(CommitsInView(r)))
WithoutCertificate(r, p) == disk[r]
HasVoted(r, p) == p \in disk[r].votes
HasPreparedInMemory(r, p) == HasVoted(r, p) /\ IsPrepared(p)
HasPreparedInAnyView(r, p) == \E v \in Views : Message("COMMIT", r, [p EXCEPT !.view = v]) \in sent
ForetoldByWeakQuorum(s, b) ==
  \E v \in Views : Cardinality(Senders("EARLY-REPLY", Place(v, s, b))) > (N - 1) \div 3
ForetoldInAnyViews(s, b) == IsQuorum(UNION {Senders("EARLY-REPLY", Place(v, s, b)) : v \in Views})
===============================================================================
