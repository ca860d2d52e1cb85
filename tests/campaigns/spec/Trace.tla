-------------------------------- MODULE Trace --------------------------------
(* One run of the simulator as a behaviour of Consensus.  tests/campaigns/spec/recorder.py writes the module
   Run with the sequence Steps.  TLC takes the steps in order, and ends at a step that Consensus
   does not allow; so the number of states tells how far the run is a behaviour. *)
EXTENDS Consensus, Run

VARIABLE taken

Holds(claim) == IF claim THEN UNCHANGED <<disk, tail, doubt, sent>> ELSE FALSE

Take(e) ==
  CASE e[1] = "Vote" -> Vote(e[2], e[3])
    [] e[1] = "VoteLate" -> VoteLate(e[2], e[3])
    [] e[1] = "Sync" -> Sync(e[2]) /\ Head(tail[e[2]]) = e[3]
    [] e[1] = "Commit" -> Commit(e[2], e[3])
    [] e[1] = "ReplyEarly" -> ReplyEarly(e[2], e[3])
    [] e[1] = "Checkpoint" -> Checkpoint(e[2], e[3])
    [] e[1] = "Truncate" -> Truncate(e[2], e[3])
    [] e[1] = "Leave" -> Leave(e[2], e[3].view) /\ e[3] = OwnViewChange(e[2], e[3].view)
    [] e[1] = "Enter" -> Enter(e[2], e[3], e[4]) /\ e[5] = Reproposals(e[3], e[4])
    [] e[1] = "Stop" -> Stop(e[2]) /\ e[3] = disk[e[2]].view /\ e[4] = NotVoted(e[2])
    [] e[1] = "Restart" -> Restart(e[2])
    [] e[1] = "Resume" -> Resume(e[2])
    [] e[1] = "Execute" -> Holds(e[3] \in Committed(e[2]))
    [] e[1] = "Accept" -> Holds(e[3] \cap Accepted(e[2]) # {})
    [] e[1] = "AcceptEarly" -> Holds(\E b \in e[3] : IsForetold(e[2], b))
    [] e[1] = "SendUnwritten" -> FALSE  \* only a vote may leave before its record is on disk
    [] e[1] = "End" -> Holds(Agreement /\ OneVote)

Begin == Init /\ taken = 0
Next == taken < Len(Steps) /\ Take(Steps[taken + 1]) /\ taken' = taken + 1
Essence == taken
===============================================================================
