"""How far back the replicas' journals reach, and which parts too few replicas keep.

Everything here is the replicas' own word.  So the cluster's reach is what f+1 replicas report, and no report stops a
change of the members: a faulty replica could otherwise prevent its own replacement.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Any, TypeAlias

from bft.core.quorum import Quorums
from bft.ops.descriptions import moment
from bft.ops.status.observation import Observation
from bft.protocol.parameters import SECOND

_Journal: TypeAlias = dict[str, Any]  # `journal` in a replica's status


def journal_notes(observations: Sequence[Observation]) -> list[str]:
    """The doctor's notes, given an observation of each replica: first the reach, then whatever shortens it."""
    journals = _journals(observations)
    weak = Quorums.of(len(observations)).weak
    kept = [journal for journal in journals.values() if journal["first"]]
    notes = []
    first = 0
    if len(kept) >= weak:
        first, since = (sorted([journal[part] for journal in kept])[weak - 1] for part in ("first", "since"))
        notes.append(f"the journal reaches back to batch {first}, of {moment(int(since) * SECOND)}")
    elif len(journals) >= weak and not kept:
        notes.append(_why_empty(journals.values()))
    for replica, journal in journals.items():
        notes += [f"replica {replica} {trouble}" for trouble in _troubles(journal, first)]
    if len(journals) >= weak and (rare := _rare(journals, journals.values(), weak)):
        notes.append(
            f"{_claim(journals, rare)}, and fewer than {weak} of the replicas that answer keep all of that: "
            "`bft journal sync` saves it in an archive"
        )
    return [*notes, *_risk_notes(observations, weak)]


def lagging_archives(observations: Sequence[Observation]) -> list[str]:
    """The doctor's findings: the archives that are about to lose batches, or have lost some, as f+1 replicas say."""
    weak = Quorums.of(len(observations)).weak
    reports: dict[str, list[dict[str, Any]]] = {}
    for o in observations:
        journal = o.get("journal")
        for archive in {each["name"]: each for each in _risks(o).get("archives", ())}.values():
            if 2 * archive["lag_bytes"] > journal["bytes_allowed"] or archive["size"] + 1 < journal["first"]:
                reports.setdefault(archive["name"], []).append(archive)
    findings = []
    for name, said in sorted(reports.items()):
        if len(said) >= weak:
            size = sorted([each["size"] for each in said])[-weak]
            findings.append(
                f"the archive of {name} ends with batch {size}, and the replicas are about to drop later batches, or "
                "have done so: run `bft journal sync` there"
            )
    return findings


def _risks(observation: Observation) -> dict[str, Any]:
    return observation.get("journal_risks") or {}


def _risk_notes(observations: Sequence[Observation], weak: int) -> list[str]:
    throttled = Counter([tenant for o in observations for tenant in set(_risks(o).get("throttled", ()))])
    return [
        f"{tenant} is throttled, because it fills the journal too fast: see journal_size and journal_minutes"
        for tenant, count in sorted(throttled.items())
        if count >= weak
    ]


def endangered(observations: Sequence[Observation], leaving: Collection[int], *, n: int) -> str:
    """A warning if replicas leave with a part of the journal that fewer than f+1 others keep; otherwise "".

    `n` is the number of replicas afterwards.
    """
    journals = _journals(observations)
    weak = Quorums.of(n).weak
    gone = {replica: journal for replica, journal in journals.items() if replica in leaving}
    rare = _rare(gone, [journal for replica, journal in journals.items() if replica not in gone], weak)
    if not rare:
        lacking = _lacking_hashes(observations, leaving)
        if lacking and len(journals) - len(gone) - len(lacking) < weak:
            return f"fewer than {weak} of the replicas that stay have all of the journal's hashes yet: sync an archive"
        return ""
    return (
        f"{_claim(journals, rare)}, and fewer than {weak} of the replicas that stay keep all of that: save it with "
        "`bft journal sync --from` and its directory, which the command moves to left/, before you delete that"
    )


def fetching(observations: Sequence[Observation], leaving: Collection[int]) -> dict[int, int]:
    """The replicas that stay, and have room for a part that a leaving one keeps; each with the segments fetched."""
    journals = _journals(observations)
    gone = [journal for replica, journal in journals.items() if replica in leaving]
    lack_hashes = _lacking_hashes(observations, leaving)
    return {
        replica: journal["fetched_segments"]
        for replica, journal in journals.items()
        if replica not in leaving
        and (replica in lack_hashes or not (journal["is_full"] or all(_covers(journal, other) for other in gone)))
    }


def _lacking_hashes(observations: Sequence[Observation], leaving: Collection[int]) -> list[int]:
    """The replicas that stay and have yet to fetch some hashes, if a leaving one has them all."""
    has_all = {o.id: _risks(o).get("has_all_hashes") for o in observations}
    if not any(has_all.get(replica) for replica in leaving):
        return []
    keeping = [replica for replica, journal in _journals(observations).items() if journal["bytes_max"]]
    return [replica for replica in keeping if replica not in leaving and has_all[replica] is False]


def _journals(observations: Sequence[Observation]) -> dict[int, _Journal]:
    return {o.id: o.get("journal") for o in observations if o.get("journal") is not None}


def _covers(journal: _Journal, other: _Journal) -> bool:
    """Whether a journal has what the other has.  Two full journals of one size differ only in what is about to go."""
    if not other["first"]:
        return True
    is_as_long = journal["first"] <= other["first"] or (
        journal["is_full"] and journal["bytes_allowed"] >= other["bytes_allowed"]
    )
    return bool(journal["first"] and is_as_long and journal["missing"] <= other["missing"])


def _rare(journals: dict[int, _Journal], holders: Collection[_Journal], weak: int) -> list[int]:
    """The replicas whose journal fewer than `weak` of the holders cover."""
    return [
        replica
        for replica, journal in journals.items()
        if journal["first"] and sum(_covers(holder, journal) for holder in holders) < weak
    ]


def _claim(journals: dict[int, _Journal], replicas: Sequence[int]) -> str:
    oldest = min(replicas, key=lambda replica: journals[replica]["first"])
    return f"replica {oldest} says that it keeps the journal from batch {journals[oldest]['first']}"


def _why_empty(journals: Collection[_Journal]) -> str:
    if not any(journal["bytes_max"] for journal in journals):
        return 'the replicas that answer keep no journal, because of journal_size = "0 B" or durability = "memory"'
    if not any(journal["last"] for journal in journals):
        return "the journal begins with the first checkpoint, which comes within a minute of the first write"
    return "none of the replicas that answer has a part of the journal"


def _troubles(journal: _Journal, first: int) -> list[str]:
    """`first` is the cluster's reach, or 0.  A replica that keeps little or nothing by choice has no trouble."""
    found = []
    if journal["failure"]:
        found.append(f"cannot write its journal ({journal['failure']!r}): check its directory data/journal")
    if journal["is_full"]:
        if journal["bytes_allowed"] < journal["bytes_max"]:
            sizes = f"{journal['bytes_allowed'] >> 20} MiB of its journal_size of {journal['bytes_max'] >> 20} MiB"
            found.append(f"has disk space for only {sizes}, and drops the oldest batches: enlarge the disk")
        return found
    if first and not journal["first"]:
        found.append("has yet to fetch the journal from its peers")
    elif first and journal["first"] > first:
        found.append(f"has yet to fetch the journal before batch {journal['first']} from its peers")
    if journal["missing"]:
        found.append(f"lacks {journal['missing']} batches within its journal, and fetches them if a peer has them")
    return found
