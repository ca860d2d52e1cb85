"""A history of clients that close their sessions.  A key can have two sessions, and the table has room for seven."""

from collections.abc import Iterator

from bft.kv import KeyValue
from bft.protocol.messages import NO_OP, Request
from tests.helpers.execution.script import KEYS
from tests.helpers.execution.transcript import Transcript


def lines(version: int) -> Iterator[str]:
    script = Transcript(KeyValue(), version)

    def step(subject: str, *requests: Request) -> None:
        script.step(subject, *requests)
        script.note("statuses", " ".join([outcome.status.name for outcome in script.outcomes]).encode())

    def open_session(name: str) -> Request:
        registration = script.register(name)
        step(f"{name} opens a session", registration)
        return registration

    def no_op(name: str, session: int, *, number: int, acked: int) -> Request:
        return Request(KEYS[name].public.raw, session, number, acked, *NO_OP)

    open_session("ada")
    program = script.sessions["ada"]
    registration = open_session("ada")
    job = script.sessions["ada"]
    closing = no_op("ada", job, number=2, acked=2)
    step("the job closes its session", closing)
    step("replays", closing, registration, no_op("ada", job, number=1, acked=0))
    open_session("ada")
    step("the key has lost one session", no_op("ada", program, number=1, acked=0), closing, registration)

    for name in ("bob", "bob", "eve", "eve", "admin"):
        open_session(name)
    closing = no_op("admin", script.sessions["admin"], number=1, acked=1)
    step("the smallest tenant closes its session", closing)
    open_session("north/admin")
    step("the table has lost one session", closing)
    return iter(script.lines)
