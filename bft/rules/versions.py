"""FROZEN: the rules of each version of execution.  All differences between the versions are fields of `Rules`."""

from collections.abc import Callable
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final

from bft.errors import ApplicationError
from bft.rules import prices
from bft.rules.messages import text_of
from bft.rules.prices import Prices


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """One version of bft's rules.  Code asks for a field, and never compares the version's number."""

    prices: Prices
    message_of: Callable[[ApplicationError], str]  # what a result holds of a refusal, besides the code
    proposed_commands: frozenset[int]  # the values of `CommandKind` that a member may propose


RULES: Final = MappingProxyType(
    {
        1: Rules(prices=prices.VERSION_1, message_of=text_of, proposed_commands=frozenset({2, 3, 4, 6})),  # since 0.1.0
    }
)
NEWEST: Final = max(RULES)  # the newest version that this code knows
