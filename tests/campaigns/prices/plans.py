"""A plan is the list of choices from which a generator builds a state and a request.  The search mutates plans."""

import math
import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice

from bft.governance.policy import Rule
from bft.protocol.parameters import Parameters
from bft.service import StateMachine

LIMITS = Parameters(n=4)
Plan = dict[str, int]


@dataclass
class Scene:
    """A state, as the requests that lead to it, and the request whose time is measured."""

    service: StateMachine
    before: list[bytes]
    request: list[bytes]
    policy: list[Rule] = field(default_factory=list)
    is_query: bool = False
    service_version: int = 0  # in force; 0: the newest


class Choices:
    """Supplies a generator's choices from a plan. A missing choice is random, or defaults to the first option."""

    def __init__(self, plan: Plan, chance: random.Random | None = None) -> None:
        self._plan = plan
        self._chance = chance
        self.made: Plan = {}
        self.kinds: dict[str, str] = {}
        self.words: dict[str, str] = {}  # the choices that differ from the first option, for people

    def size(self, name: str, least: int, most: int) -> int:
        """Return a log-uniform number. The extremes are drawn often, because that is where limits are hit."""
        if name in self.made:
            return self.made[name]
        drawn = least
        if self._chance is not None:
            between = least - 1 + round(math.exp(self._chance.uniform(0, math.log(most - least + 1))))
            drawn = self._chance.choice((least, most, most, between, between, between))
        self.made[name] = max(least, min(most, self._plan.get(name, drawn)))
        self.words[name] = str(self.made[name])
        return self.made[name]

    def pick[T](self, name: str, options: Sequence[T]) -> T:
        if name not in self.made:
            drawn = 0 if self._chance is None else self._chance.randrange(len(options))
            self.made[name] = self._plan.get(name, drawn) % len(options)
            if self.made[name]:
                self.words[name] = f"{options[self.made[name]]!r:.30}"
        return options[self.made[name]]

    def named[T](self, name: str, options: Mapping[str, T]) -> T:
        """Pick the main kind of a request.  The search keeps the worst plan of each kind."""
        key = self.pick(name, list(options))
        self.words.pop(name, None)
        self.kinds[name] = key
        return options[key]

    def flag(self, name: str) -> bool:
        return self.pick(name, (False, True))


Generator = Callable[[Choices], Scene]


def mutated(plan: Plan, chance: random.Random) -> Plan:
    """Return the plan with a few choices scaled, or left open."""
    changed = dict(plan)
    for name in chance.sample(sorted(plan), min(len(plan), chance.randint(1, 3))):
        if plan[name] > 8 and chance.random() < 0.6:
            changed[name] = round(plan[name] * 2 ** chance.uniform(-1.5, 1.5))
        else:
            del changed[name]
    return changed


def one_request(operations: Iterable[bytes]) -> list[bytes]:
    """Return as many of the first operations as fit into a request."""
    request: list[bytes] = []
    size = 256
    for operation in islice(operations, LIMITS.operations_max):
        size += len(operation) + 5
        if size > LIMITS.request_bytes_max:
            break
        request.append(operation)
    return request
