"""A bounded list can revoke any number of certificates without affecting those that should stay valid."""

from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft_crypto.compaction import Issued, ListIsFull, ListPlanner, revoked_among
from bft_crypto.cutoffs import (
    EXPIRED,
    FOR_EVER,
    NO_END,
    OLDEST,
    Cutoffs,
    Holder,
    Validity,
    compaction_mark,
    encode_cutoff,
)

HOUR = 3600
DAY = 24 * HOUR
ENTRIES_MAX = 6


@dataclass
class Office:
    """A CA without keys."""

    now_s: int = 1_800_000_000
    on_file: list[Issued] = field(default_factory=list)
    revoked: set[int] = field(default_factory=set)
    entries: set[int] = field(default_factory=set)

    def issue(self, name: str, days: int, key: int = 0) -> int:
        self.now_s += HOUR
        holder = Holder(name, key.to_bytes(32), name == "admin")
        self.on_file.append(Issued(len(self.on_file) + 1, holder, Validity(self.now_s, self.now_s + days * DAY)))
        return len(self.on_file)

    def revoke(self, serials: set[int]) -> None:
        planner = ListPlanner(self.on_file, self.revoked | serials, now_s=self.now_s)
        entries = planner.entries(self.entries, serials, previous=b"list", entries_max=ENTRIES_MAX)
        assert len(entries) <= ENTRIES_MAX
        assert entries >= self.entries or compaction_mark(b"list") in entries
        self.entries = entries
        self.revoked |= serials
        cutoffs = Cutoffs(entries)
        for serial, holder, validity in self.on_file:
            is_out = serial in entries or cutoffs.revoke(holder, validity, time_ns=self.now_s * 10**9)
            if serial in self.revoked:
                assert is_out
            elif validity.not_after >= self.now_s:
                assert not is_out


@pytest.mark.parametrize("name", ["portal", "admin"])
@pytest.mark.parametrize("days", [1, 825])
def test_revoking_all_renewals_of_one_key_needs_a_single_entry(name, days):
    office = Office()
    office.revoke({office.issue(name, days) for _ in range(100)})
    assert len(office.entries) == 1


def test_revoking_many_keys_of_one_client_needs_a_single_entry():
    office = Office()
    office.revoke({office.issue("portal", 825, key) for key in range(100)})
    assert len(office.entries) == 1


@pytest.mark.parametrize("renewals", [1, 5])
def test_revoking_short_lived_clients_never_fills_the_list(renewals):
    office = Office()
    office.issue("stays", 825)
    for number in range(50):
        office.revoke({office.issue(f"job-{number}", 1) for _ in range(renewals)})
        office.now_s += DAY


def test_unexpired_certificates_are_still_revoked_by_serial_number_for_older_replicas():
    office = Office()
    old = {office.issue("portal", 1) for _ in range(20)}
    office.now_s += 2 * DAY
    valid = office.issue("portal", 1)
    office.revoke({*old, valid})
    assert valid in office.entries


_NAMES = st.sampled_from([*"abcdefghij", "admin"])
_FATES = st.sampled_from(["stays", "serial", "name", "waits"])


@given(st.lists(st.tuples(_NAMES, st.sampled_from([1, 825]), _FATES), min_size=30, max_size=60))
def test_a_full_list_can_always_be_compacted_by_revoking_all_older_certificates(steps):
    office = Office()
    for name, days, fate in steps:
        serial = office.issue(name, days)
        if fate == "waits":
            office.now_s += 2 * DAY
        elif fate != "stays":
            of_name = {each.serial for each in office.on_file if each.holder.name == name}
            serials = of_name if fate == "name" or name == "admin" else {serial}
            try:
                office.revoke(serials)
            except ListIsFull:
                office.revoke(serials | {each.serial for each in office.on_file if not each.holder.is_administrator})


def test_a_stolen_ca_key_cannot_revoke_future_administrator_keys_in_advance():
    known = [Holder("admin", bytes(32), is_administrator) for is_administrator in (False, True)]
    forever = Validity.of(10**30, 10**30)
    cutoffs = Cutoffs([encode_cutoff(scope, forever) for scope in (EXPIRED, OLDEST, *[each.scope for each in known])])
    assert all(cutoffs.revoke(each, Validity(1, 100), time_ns=0) for each in known)
    assert not cutoffs.revoke(Holder("admin", b"n" * 32, True), Validity(1, 100), time_ns=0)


def test_a_compaction_keeps_the_ban_of_a_key_that_another_copy_has_renewed():
    office = Office()
    first = office.issue("alice", 825)
    holder = office.on_file[0].holder
    listed = {
        encode_cutoff(holder.name_scope, Validity(office.now_s, NO_END)),
        encode_cutoff(holder.key_scope, FOR_EVER),
        encode_cutoff(OLDEST, Validity(office.now_s, NO_END)),
    }
    listed.add(compaction_mark(b"earlier"))
    office.issue("stays", 825)
    renewed = office.issue("alice", 825)
    planner = ListPlanner(office.on_file, {first, renewed}, now_s=office.now_s)
    entries = planner.entries(listed | {100}, set(), previous=b"list", entries_max=4)
    assert renewed in revoked_among(office.on_file, entries)
