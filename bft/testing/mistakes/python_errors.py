"""Explains the errors that Python itself raises when an author treats a part of bft as something else."""

import re
from difflib import get_close_matches
from traceback import walk_tb
from typing import Any, Final

from msgspec import Struct

from bft.protocol.contract.state_machine import Context, ReadContext, ReadView
from bft.protocol.contract.stores import ReadWriteStore
from bft.service import Index, Table, Timer, Topic, tenant_of
from bft.service.calls import Method
from bft.service.class_check import members_of
from bft.testing.mistakes.arguments import write_in_query
from bft.testing.mistakes.lines import Line

_USAGE: Final = {
    Table: "is a table: use self.{0}.get(ctx, key), put(ctx, key, row), has(ctx, key), require(ctx, key), "
    "delete(ctx, key), items(ctx), page(ctx) or count(ctx), and declare an index to search by a field",
    Index: "is an index, which follows its table: read it with self.{0}.get(ctx, value), items(ctx, value), "
    "page(ctx, value) or count(ctx, value)",
    Topic: "is a topic: a service can only call self.{0}.emit(ctx, key, value)",
    Timer: "is a timer, which cannot be called or cancelled: use self.{0}.schedule(ctx, at, ...)",
}
_ADVICE: Final = {  # by a pattern for Python's own text
    "'Rows'|'generator'": "`items` yields pairs of key and row: loop over it, pass it to list(), or use `count`",
    "'Page'|'Item'": "a page has `cursor` and `items`, and each item has `key` and `row`",
    "'NoneType'.*'(holds|may|permit)'": "`ctx.grants` is None without access control: use ctx.require(role)",
    "'NoneType'": "if the value is from `get`, the row is missing: pass a default, or use `require` to refuse the call",
    "'tuple' object has no attr": "`items`, and `get` of an index, return pairs: unpack them as `key, row`",
    "'(method|function)'": "the parentheses of a call may be missing, as in `with ctx.atomic():` or `count(ctx)`",
    "offset-naive": "`ctx.now` has a time zone: create the other datetime with tzinfo=UTC",
    "datetime.*'(int|float)'|'(int|float)'.*datetime": "`ctx.now` is a datetime, to which you can add "
    "timedelta(seconds=...), and `ctx.time_ns` is an int in nanoseconds",
    "immutable type: '(Read)?Context'": "`ctx` cannot be changed: keep state in a Table",
    "'(Read)?Context'": "`ctx` has attributes such as ctx.client_name, and a savepoint is `with ctx.atomic():`",
    "startswith first arg must be bytes": "`topic_prefix` is bytes: compare it with the topic's prefix(key)",
}


def explanation_of(error: BaseException, line: Line, service: type) -> str:
    """Return a better text for an error that was raised at the author's `line`, or "" if there is none."""
    members = members_of(service)
    if isinstance(error, NameError) and error.name in members:
        return f"{error}: write self.{error.name}"
    if not isinstance(error, AttributeError | TypeError):
        return ""
    if any(frame.f_code is tenant_of.__code__ for frame, _ in walk_tb(error.__traceback__)):
        return "tenant_of: `name` must be a str, such as ctx.client_name"
    names = line.names()
    for kind, usage in _USAGE.items():
        if f"'{kind.__name__}'" in str(error):
            name = next((each for each in [*names, *members] if isinstance(members.get(each), kind)), "NAME")
            missing = f"has no `{error.name}`; it " if isinstance(error, AttributeError) else ""
            return f"{name} {missing}{usage.format(name)}"
    if isinstance(error, AttributeError) and error.name:
        text = _missing(error.obj, error.name, service)
        if text:
            return text
    advice = _advice_on_names(str(error), line, members)
    advice = advice or next((text for pattern, text in _ADVICE.items() if re.search(pattern, str(error))), "")
    return f"{error}; {advice}" if advice else ""


def _missing(owner: Any, name: str, service: type) -> str:
    if isinstance(owner, ReadView) and hasattr(ReadWriteStore, name):
        return write_in_query(f"ctx.store.{name}")
    if isinstance(owner, ReadContext) and hasattr(Context, name):
        return write_in_query(f"ctx.{name}")
    if isinstance(owner, ReadContext):
        return f"`ctx` has no `{name}`: {_choices(name, dir(owner))}"
    if isinstance(owner, Struct):
        choices = _choices(name, list(owner.__struct_fields__))
        return f"{type(owner).__name__} has no `{name}`: {choices} (a row is plain data, saved by its table's `put`)"
    if isinstance(owner, service):
        return f"{service.__name__} has no `{name}`: {_choices(name, list(vars(service)))}"
    return ""


def _choices(name: str, known: list[str]) -> str:
    public = [each for each in known if not each.startswith("_")]
    meant = get_close_matches(name, public, n=1, cutoff=0.8)
    return f"did you mean `{meant[0]}`?" if meant else f"expected one of {', '.join(public)}"


def _advice_on_names(text: str, line: Line, members: dict[str, Any]) -> str:
    for name in line.names():
        member = members.get(name)
        if callable(member) and "has no attribute 'schedule'" in text:
            return f"{name} must be declared with @timer"
        if isinstance(member, Method) and "'function' object has no attribute" in text:
            return f"{name} is a method: if a table has the same name, rename one of them"
        if isinstance(member, Method) and f"{name}() missing" in text:
            return f"call it as self.{name}(ctx, ...)"
        if "is not callable" in text and hasattr(Context, name):
            return f"ctx.{name} is a value: remove the parentheses"
    for name, value in line.frame.f_globals.items():
        if not (isinstance(value, type) and issubclass(value, Struct)) or value.__module__.startswith("bft."):
            continue
        if f"'{name}'" in text or ("argument" in text and "()" not in text and name in line.names()):
            return (
                f"{name} is a record, whose attributes are its annotated fields: {', '.join(value.__struct_fields__)}"
            )
    return ""
