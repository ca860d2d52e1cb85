"""One run of the fuzzer: a seed determines a service and a sequence of calls and admin commands."""

import cProfile
from base64 import b64encode
from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any, Final

from bft.common.proofs.changes import MemberChange
from bft.governance.pending_commands import CommandKind, encode_decision
from bft.governance.releases import Override, Runs
from bft.governance.versions import Versions
from bft.protocol.contract.canonical import WITH_OFFSET
from bft.protocol.messages import Authenticated, Request, RequestKind
from bft.protocol.rules.limits import CALL_DEPTH_MAX, CALL_STEPS_MAX
from bft.protocol.rules.prices import SMALL
from bft.protocol.rules.versions import NEWEST, RULES
from bft.service import OPERATION_WORK_MAX
from bft.testing import check_declarations
from tests.campaigns.fuzz.followers import Follower, OtherProcess
from tests.campaigns.fuzz.model import GARBLINGS, SECOND, Call, commitment_to, require
from tests.campaigns.fuzz.oracle import QUERIES, Oracle, code_of
from tests.campaigns.fuzz.readers import TableReader, check_round_trip
from tests.campaigns.fuzz.replicas import Replicas
from tests.campaigns.fuzz.services import RELEASES, Plan, TablePlan
from tests.campaigns.fuzz.shapes import VERSIONS, Fixed, Integer, damaged
from tests.helpers.execution.consortium import card, code
from tests.helpers.execution.statements import signed_statement
from tests.helpers.releases import command_for

CLIENTS: Final = ("north/ada", "north/portal", "south/bob", "east/eve")
_WRITER: Final = "west/wim"  # has a tenant of its own
_STEPS: Final = 70
_ACTIONS: Final = {
    "put": 12,
    "grow": 5,
    "edit": 4,
    "drop": 2,
    "each": 2,
    "later": 3,
    "fill": 0.2,
    "copies": 1,
    "scan": 1,
    "pages": 1,
    "find": 2,
    "between": 1,
}
_COMMON_ACTIONS: Final = {
    "context": 0.7,
    "caller": 0.5,
    "forward": 0.4,
    "rights": 0.5,
    "sample": 1.5,
    "burn": 0.7,
    "recurse": 0.2,
    "unordered": 0.7,
    "set_key": 0.3,
    "key": 0.3,
    "directory": 0.2,
    "metered": 0.3,
    "reveal": 0.3,
    "script": 1,
    "walk": 0.7,
    "touch": 1,
    "spin": 0.1,
}
_EDITS: Final = ("saved", "saved too early", "forgotten", "scanned", "deleted", "copied", "reverted")
_LASTING: Final = ("copy", "self", "class", "global", "alias", "heap", "record", "missing key", "default")
_INPUTS: Final = ("clock", "random", "environment")
_LOOPS: Final = ("for", "while", "generator", "lambda", "cached")
_ROLES: Final = ("act-for-users", "clerk", "root")
_VERBS: Final = ("begin", "begin", "commit", "undo", "put", "put", "delete", "get", "peek", "count", "range", "reverse")
_WORK_PER_CALL_MIN: Final = 12  # per Python or C call; far below any price, so only unbounded work exceeds it


class Run:
    def __init__(self, seed: int, seen: Counter[str]) -> None:
        self._chance = chance = Random(seed)
        self._seed = seed
        self._seen = seen
        self._release = 1  # the last one that was approved
        self.plan = Plan(chance)
        self._replicas = Replicas(self.plan, chance)
        self._oracle = Oracle(self.plan, self._replicas, seen)
        self._replicas.observe = self._oracle.execute
        self._model = self._oracle.model
        self._approved: Runs | None = None
        self._liar = "r3"  # the key of west's replica
        self._lie = chance.choice(VERSIONS)
        self._statements: list[Authenticated[Request]] = []  # of this epoch
        self._timers = 0
        self._failing_seconds = chance.choice([[0], [0, 5, 60]])  # failures hide the order of the timers
        # Each run leaves some kinds of calls out, to go deeper with the others.
        actions = _ACTIONS | _COMMON_ACTIONS
        self._weights = {action: weight * chance.choice([0, 1, 1, 4]) for action, weight in actions.items()}
        self._weights["put"] = _ACTIONS["put"]
        if not self.plan.is_confined:  # these would split the cluster
            self._weights |= {"walk": 0, "touch": 0}

    def run(self, other: OtherProcess | None = None) -> None:
        """Check the reference, and then a follower in `other` or in this process.  Raises Violation."""
        self.check_reference()
        if other is None:
            Follower(self.plan, self._chance, self._seen).follow(self._replicas.history)
        else:
            self._seen.update(other.follow(self._seed, self._replicas.history))
        if not self._replicas.is_restored and (self._liar != "r3" or self._chance.random() < 0.2):
            self._seen["replays"] += 1
            self._replicas.audit()

    def check_reference(self) -> None:
        """Draw the history, and compare the reference with the model.  Raises Violation."""
        self._seen["confined services"] += self.plan.is_confined
        for service in self.plan.services.values():
            expected = ["time.time", "uuid.uuid4", "os.getenv"] if self.plan.is_confined else []
            named = [defect.partition("`")[2].partition("`")[0] for defect in service.defects]
            require(named == expected, "the release check", service.defects)
        for release in VERSIONS[1:]:
            for earlier in range(1, release):
                check_declarations(self.plan.classes[release], self.plan.classes[earlier])
        steps = self._steps()
        self._change_policy()
        for step in self._chance.choices(list(steps), list(steps.values()), k=_STEPS):
            self._seen[f"step {step.__name__.strip('_')}"] += 1
            step()
        self._settle()
        self._replicas.until_checkpoint()

    def _steps(self) -> dict[Callable[[], None], float]:
        """Return the weight of each step."""
        return {
            self._send_calls: 30,
            self._read: 5,
            self._pass_time: 6,
            self._crowd_timers: 1,
            self._change_policy: 3,
            self._advance_release: 5,
            self._oracle.check_store: 3,
            self._settle: 0.7,
            self._ask_for_too_much: 0.3,
            self._claim_override: 1,
            self._repeat_statements: 1,
            self._replace_replica: 0.4,
            self._restore: 0.2,
        }

    @property
    def _versions(self) -> Versions:
        return self._replicas.state.in_force.versions

    # --- calls

    def _send_calls(self) -> None:
        chance = self._chance
        requests = []
        for client in chance.sample(CLIENTS, chance.choice([1, 1, 2, 3])):
            calls = [self._call(client) for _ in range(chance.choice([1, 1, 3, 8]))]
            if chance.random() < 0.8:  # a request ends where it switches between calls and queries
                calls = [call for call in calls if (call.action in QUERIES) == (calls[0].action in QUERIES)]
            if chance.random() < 0.05 and calls[0].action not in ("later", "fill", "spin"):
                calls = calls[:1] * 20
            self._oracle.sent.update({call.encode(): call for call in calls})
            is_query = chance.random() < (0.5 if calls[0].action in QUERIES else 0.02)
            kind = RequestKind.QUERY if is_query else RequestKind.APPLICATION
            requests.append(self._replicas.request(client, *[call.encode() for call in calls], kind=kind))
        self._replicas.execute(*requests)

    def _add_rows(self) -> None:
        """Give the next migration something to do, and sometimes a row on which it fails."""
        table = self.plan.tables["t"]
        calls = []
        for text in self._chance.choices(["a", "b", "c", "poison", "x" * 5000], [4, 4, 4, 1, 1], k=6):
            row = table.row.draw(self._chance, self._versions.service) | {"text": text}
            calls.append(Call("put", "t", {"key": self._key(table), "row": row, "regret": False}))
        self._order(calls)

    def _order(self, calls: list[Call], client: str = _WRITER) -> None:
        self._oracle.sent.update({call.encode(): call for call in calls})
        self._replicas.order(client, *[call.encode() for call in calls])

    def _call(self, client: str) -> Call:
        (action,) = self._chance.choices(list(self._weights), list(self._weights.values()))
        return self._call_of(action, client)

    def _call_of(self, action: str, client: str) -> Call:
        chance = self._chance
        user, roles = self._user(client)
        if action == "sample":
            return Call(f"sample{chance.choice(self.plan.samples)}", "", {})
        if action in _COMMON_ACTIONS:
            return Call(action, "", self._common_arguments(action), user, roles)
        table = chance.choice(list(self.plan.tables.values()))
        if action in ("find", "between") and not self._indexes(table):
            action = "scan"
        if action == "later" and self._versions.service < self.plan.timers_since:
            action = "put"
        arguments = self._arguments(action, table)
        if not isinstance(arguments, dict):
            arguments = {}
        garbling = chance.choice(GARBLINGS) if chance.random() < 0.04 else None
        return Call(action, table.name, arguments, user, roles, garbling)

    def _user(self, client: str) -> tuple[str, list[str] | None]:
        chance = self._chance
        if chance.random() > (0.7 if "portal" in client else 0.03):
            return "", None
        has_roles = chance.random() < 0.6
        return chance.choice(["sam", "a}b"]), self._roles() if has_roles else None

    def _roles(self) -> list[str]:
        return [role for role in _ROLES if self._chance.random() < 0.5]

    def _span(self) -> list[str]:
        return sorted(self._chance.sample("abcde", 2))

    def _common_arguments(self, action: str) -> Any:  # noqa: PLR0911 - one case for each action
        chance = self._chance
        match action:
            case "forward":
                return {"call": Call("caller", "", {}, "kim", self._roles()).encode().decode()}
            case "rights":
                start, end = self._span()
                return {"access": chance.choice(["read", "write"]), "start": start, "end": end}
            case "burn":
                work = chance.choice([SMALL, OPERATION_WORK_MAX - SMALL, OPERATION_WORK_MAX])
                return {"work": work, "is_stubborn": chance.random() < 0.5}
            case "recurse":
                return {"depth": CALL_DEPTH_MAX + chance.choice([-20, 20])}
            case "unordered":
                longest = chance.choice([4, 8])
                words = ["".join(chance.choices("abc", k=chance.randint(0, longest))) for _ in range(6)]
                return {"words": words, "as_keys": chance.random() < 0.5}
            case "metered":
                has_timer = self._versions.service >= self.plan.timers_since
                return {"words": ["abc"] * chance.choice([0, 6, 7, 200]), "has_timer": has_timer}
            case "set_key":
                return {"key": b64encode(chance.randbytes(32)).decode()}
            case "key":
                return {"member": chance.choice(["north", "south"])}
            case "reveal":
                text = chance.choice(["0", "7", "-1", '"7"', "["])
                sealed = {"commitment": commitment_to(chance.choice([text, text, "8"]), 1), "boxes": {}}
                opening = {"salt": b64encode(bytes(32)).decode(), "json": text}
                return {"sealed": sealed, "opening": opening, "lot": chance.choice([1, 1, 2])}
            case "script":
                verbs = ["begin", *chance.choices(_VERBS, k=20)]
                return {
                    "steps": [[verb, *[f"raw/{key}" for key in self._span()], chance.randrange(4)] for verb in verbs]
                }
        return self._confinement_arguments(action)

    def _confinement_arguments(self, action: str) -> Any:
        chance = self._chance
        match action:
            case "walk":
                words = ["".join(chance.choices("abé", k=chance.randint(0, 3))) for _ in range(20)]
                return {"words": words[:10], "others": words[10:]}
            case "touch":
                return {"what": chance.choice(_LASTING + _INPUTS), "is_stubborn": chance.random() < 0.5}
            case "spin":
                turns = chance.choice([1000, CALL_STEPS_MAX - 20, CALL_STEPS_MAX + 1])
                return {"turns": turns, "how": chance.choice(_LOOPS), "is_stubborn": chance.random() < 0.5}
        return {}

    def _indexes(self, table: TablePlan) -> list[Any]:
        return [index for index in table.indexes if index.lifetime.since <= self._versions.service]

    def _key(self, table: TablePlan) -> Any:
        rows = self._model.rows[table.name]
        if rows and self._chance.random() < 0.5:
            return self._chance.choice(list(rows.values())).key
        return self._varied(table, table.key.draw(self._chance, self._versions.service))

    def _varied(self, table: TablePlan, key: Any) -> Any:
        last = table.key.parts[-1] if isinstance(table.key, Fixed) else table.key
        if not isinstance(last, Integer) or last.most.first != 10**6:
            return key
        number = self._chance.randint(-500, 500)
        return [key[0], number] if isinstance(table.key, Fixed) else number

    def _arguments(self, action: str, table: TablePlan) -> Any:  # noqa: C901, PLR0911 - one case for each action
        chance = self._chance
        version = self._versions.service
        key = self._key(table)
        row = table.row.draw(chance, version)
        order = {"limit": chance.randrange(4), "reverse": chance.random() < 0.5}
        match action:
            case "put":
                drawn = table.put.draw(chance, version if chance.random() < 0.85 else chance.choice(VERSIONS))
                drawn |= {"key": key, "regret": chance.random() < 0.1}
                if chance.random() < 0.05:
                    drawn["row"] = table.row.with_required_last(row, version)
                return damaged(drawn, chance) if chance.random() < 0.15 else drawn
            case "grow":
                return {"key": key, "by": chance.choice([-1, 0, 1, 10]), "tag": chance.choice(["a", "abc", "abcd"])}
            case "edit":
                return {"key": key, "how": chance.choice(_EDITS), "is_deep": chance.random() < 0.5}
            case "each":
                keys = [key, self._key(table), key]
                puts = [[each, table.row.draw(chance, version), chance.random() < 0.3] for each in keys]
                return {"puts": puts, "regret": chance.random() < 0.3}
            case "fill":
                return {"keys": [self._varied(table, key) for _ in range(150)], "row": row}
            case "later":
                self._timers += 1
                times = chance.choice([1, 1, 2])
                when = {"seconds": chance.choices([-5, 1, 2, 30, 900], k=times), "by_date": chance.random() < 0.5}
                ready_ns = self._model.time_ns + chance.choice(self._failing_seconds) * SECOND if times == 1 else 0
                return when | {"number": self._timers, "ready_ns": ready_ns, "key": key, "row": row}
            case "copies":
                return {"key": key, "count": chance.randrange(3)}
            case "scan":
                return {"after": key, **order}
            case "pages":
                return {"index": chance.choice(["", *[index.name for index in self._indexes(table)]]), **order}
            case "find":
                index = chance.choice(self._indexes(table))
                return {"index": index.name, "parts": index.parts, "row": row}
            case "between":
                index = chance.choice(self._indexes(table))
                bounds = {"low": row, "high": table.row.draw(chance, version)}
                return {"index": index.name, "parts": index.parts, **bounds, "reverse": order["reverse"]}
        return {"key": key}

    def _read(self) -> None:
        chance = self._chance
        version = self._versions.service
        table = chance.choice([each for each in self.plan.tables.values() if each.lifetime.since <= version])
        check_round_trip(self.plan, table, version, chance)
        for client in ("north/portal", chance.choice(CLIENTS)):
            self._oracle.check_subscription(client, *self._user(client), chance)
            TableReader(self._model, self._replicas, client, *self._user(client)).check(table, chance)
            for call in [self._call(client) for _ in range(4)]:
                self._read_fast(call, client)

    def _read_fast(self, call: Call, client: str) -> None:
        result = self._replicas.read(call.encode(), client)
        if call.action not in QUERIES:
            require(code_of(result) == "bad_operation", "a query cannot write", call, result)
            return
        self._oracle.check_call(call, client, result)
        if not code_of(result):
            both = self._replicas.read(WITH_OFFSET + call.encode() + b"]", client)
            require(both[1:] == b"[%d,%s]" % (self._model.offset, result[1:]), "the offset of a query", both)

    def _ask_for_too_much(self) -> None:
        """A call that exceeds its budget must stop soon afterwards. Function calls are a proxy for CPU time."""
        table = self.plan.tables["t"]
        row = table.row.draw(self._chance, self._versions.service)
        key = self._key(table)
        long_result = Call("copies", "t", {"key": key, "count": 5000})
        long_call = Call("each", "t", {"puts": [[key, row, False]] * 300, "regret": None})
        budget = SMALL // 4
        for call in (long_result, long_call):
            operations = [call.encode()]
            dry_run = self._replicas.state.operations.scratch()
            with cProfile.Profile() as profile:
                dry_run.apply_all(operations, client=b"", client_name="a", seq=1, time_ns=1, budget=1, work_max=budget)
            calls = sum([function.callcount for function in profile.getstats()])
            require(calls * _WORK_PER_CALL_MIN < 2 * budget, "work comes after its charge", call.name, calls)

    # --- time

    def _pass_time(self) -> None:
        """The wall clock may also jump, as in an outage, or fall behind that of an earlier primary."""
        self._replicas.now_ns += self._chance.choice([1, 1, 3, 40]) * SECOND
        self._replicas.lead_ns += self._chance.choice([0, 0, -5, 60]) * SECOND
        self._replicas.execute()

    def _crowd_timers(self) -> None:
        """Several timers of two tenants become due in the same batch."""
        for client in ("north/portal", "south/bob"):
            self._order([self._call_of("later", client) for _ in range(4)], client)
        self._replicas.now_ns += self._chance.choice([3, 100]) * SECOND
        self._replicas.execute()

    def _settle(self) -> None:
        self._set_policy([rule for rule in self._model.rules if rule[0] != "suspend"])
        for _ in range(60):
            self._replicas.now_ns += 1100 * SECOND
            self._replicas.execute()
            if self._oracle.is_settled():
                break
        self._oracle.check_settled()
        self._oracle.check_store()

    # --- administration

    def _change_policy(self) -> None:
        chance = self._chance
        table = chance.choice(list(self.plan.tables))
        size = self._replicas.state.reads.store_bytes + chance.choice([1, 700, 5000])
        keys = max(0, len(self._model.rows[table]) + chance.randint(-1, 3))
        rules: list[Any] = [("access-control",), ("role", "clerk"), ("role", "act-for-users")]
        rules.append(("grant", "north/portal", "act-for-users"))
        rules += [("grant", client, "clerk") for client in chance.sample(CLIENTS, 2)]
        rules.append(("read-table", "clerk", chance.choice(["*", table])))
        for role, access in zip(("clerk", "clerk", "act-for-users"), ("read", "write", "readwrite"), strict=True):
            rules.append(("permit", role, access, *map(str.encode, self._span())))
        occasional = [
            ("grant", chance.choice(CLIENTS), "root"),
            ("quota", f"{table}/".encode(), *chance.choice([(None, keys), (700 * keys + 1, None)])),
            ("store-limit", size),
            ("suspend", f"ring_{table}"),
            ("suspend", f"{chance.choice(list(_ACTIONS))}_{table}"),
        ]
        self._set_policy(rules + [rule for rule in occasional if chance.random() < 0.25])

    def _set_policy(self, rules: list[Any]) -> None:
        if rules != self._model.rules:
            self._replicas.change_policy(*rules, removed=self._model.rules)
            self._model.rules = rules

    def _advance_release(self) -> None:
        """Approve the next release, or let a quorum report that it runs the approved one."""
        replicas = self._replicas
        before = self._versions
        if self._approved is not None:
            self._add_rows()
            for key in ("r0", "r0", "stranger", "r1", "r2"):
                require(self._versions == before, "a release needs a quorum", key)
                self._state(key, self._approved)
                if not RULES[self._approved.versions.bft].switches_code:  # the statement says that it runs already
                    replicas.deny_early_run()
            require(self._versions == self._approved.versions, "a release takes effect", self._approved)
            self._approved = None
            self._seen["switches"] += 1
            return
        release = min(self._release + self._chance.choice([1, 1, 1, 2]), RELEASES[-1])
        execution = self._chance.choice([before.bft, min(before.bft + 1, NEWEST)])
        versions = Versions(execution, self.plan.classes[release].version)
        if versions != before or release != self._release:
            self._release = release
            files = self.plan.releases[release]
            replicas.call("north/admin", encode_decision("publish", files.encode()), kind=RequestKind.PROPOSAL)
            command = command_for(files, self.plan.classes[release], versions)
            require(code(replicas.agree(CommandKind.RELEASE, command.encode())) == "", "approval", versions)
            self._approved = replicas.state.in_force.releases.successors[-1].release

    def _state(self, label: str, subject: Runs | Override) -> None:
        replicas = self._replicas
        statement = signed_statement(replicas, label, subject, replicas.now_ns + replicas.lead_ns)
        self._statements.append(statement)
        replicas.execute(statement)

    def _claim_override(self) -> None:
        self._state(self._liar, Override(self.plan.releases[self._lie].digest, 0))

    def _repeat_statements(self) -> None:
        self._replicas.execute(*self._chance.sample(self._statements, len(self._statements)))

    def _replace_replica(self) -> None:
        if not self._replicas.is_restored and self._liar != "r7":
            self._liar = f"r{int(self._liar[1]) + 1}"
            self._replicas.begin_epoch(MemberChange(3, card=card("west", self._liar)), by="west")
            self._statements.clear()

    def _restore(self) -> None:
        self._replicas.restore()
        self._statements.clear()
        self._model.now_ns = self._replicas.executor.wall_ns  # the date forgets any jump before the last batch
        self._approved = None
        self._replicas.execute()
