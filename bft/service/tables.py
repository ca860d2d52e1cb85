"""A typed service's data: `Table`, a sorted mapping in the store."""

from collections.abc import Callable, Iterator
from typing import Any, Final, Generic, TypeVar, get_args, get_origin, overload

from msgspec import inspect as kinds

from bft.rules.limits import KEY_DIGITS_MAX
from bft.rules.refusals import TypedRefusal
from bft.service.marks import require_version
from bft.service.state_machine import Context, ReadContext
from bft.service.values import Codec

K = TypeVar("K")
V = TypeVar("V")
D = TypeVar("D")

_NUMBER_END: Final = 10**KEY_DIGITS_MAX
_Part = tuple[Callable[[Any], bytes], Callable[[bytes], Any]]  # to bytes, and back


class Table(Generic[K, V]):
    """Rows of the type V under keys of the type K, declared in a service's class: ``balances = Table[str, int]()``.

    A key is a str, an int, or a tuple of them.  In the store a row has the key ``balances/north``, or
    ``payments/north/invoice-17`` for a tuple, so the policy's quotas can bound a table or a part of it.  Every read
    returns a new object: a change to it lasts only if you `put` it.

    From the version `retired` on, rows can still be read and deleted, but `put` raises TypeError.
    """

    _prefix: bytes
    _parts: tuple[_Part, ...]
    _is_tuple: bool
    rows: Codec[V]

    def __init__(self, *, retired: int | None = None) -> None:
        if retired is not None:
            require_version(retired, "`retired` of a table")
        self.retired: Final = retired

    def declare(self, name: str, where: str) -> None:
        """Called when the service's class is defined.  Raises TypeError."""
        declared = get_args(getattr(self, "__orig_class__", None))
        if not declared:
            raise TypeError(f"{where} needs the types of its keys and rows, as in Table[str, int]()")
        self.name = name
        self._prefix, self._is_tuple = name.encode() + b"/", get_origin(declared[0]) is tuple
        parts = get_args(declared[0]) if self._is_tuple else declared[:1]
        self._parts = tuple([_part(each, where, is_last=at == len(parts)) for at, each in enumerate(parts, 1)])
        self.key_types = ["integer" if encode is _number_key else "string" for encode, _ in self._parts]
        self._single = None if self._is_tuple else self._parts[0][0]
        self.rows = Codec(declared[1], f"a row of {where}")

    @overload
    def get(self, ctx: ReadContext, key: K) -> V | None: ...

    @overload
    def get(self, ctx: ReadContext, key: K, default: D) -> V | D: ...

    def get(self, ctx: ReadContext, key: K, default: D | None = None) -> V | D | None:
        """The row under `key`, or `default`."""
        data = ctx.store.get(self._key(key))
        self._charge_key(ctx)
        return default if data is None else self.rows.read(ctx, data)

    def has(self, ctx: ReadContext, key: K) -> bool:
        """Whether there is a row under `key`."""
        data = ctx.store.get(self._key(key))
        self._charge_key(ctx)
        return data is not None

    def put(self, ctx: Context, key: K, row: V) -> None:
        """Write a row.  Raises TypeError if the key or the row has another type than declared."""
        if self.retired is not None and ctx.version >= self.retired:
            raise TypeError(f"the table {self.name} is retired since version {self.retired}")
        ctx.store.put(self._key(key), self.rows.encode(ctx, row))
        self._charge_key(ctx)

    def delete(self, ctx: Context, key: K) -> bool:
        """Remove a row; False if there was none."""
        existed = ctx.store.delete(self._key(key))
        self._charge_key(ctx)
        return existed

    def items(
        self,
        ctx: ReadContext,
        *leading: str | int,
        after: K | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Iterator[tuple[K, V]]:
        """Yield keys and rows in the order of the keys in the store, at most `limit`.

        With `leading`, only the keys that are tuples with these first parts.  For the next page, give the last key as
        `after`.
        """
        start, end = self._range(leading)
        if after is not None:
            start, end = (start, min(end, self._key(after))) if reverse else (max(start, self._key(after) + b"\0"), end)
        rows = ctx.store.range(start, max(start, end), limit=limit, reverse=reverse)
        ctx.store.surcharge(ctx.store.rules.prices.table_range)
        for key, data in rows:
            self._charge_key(ctx)
            texts = key[len(self._prefix) :].split(b"/", len(self._parts) - 1)
            parts: Any = tuple([decode(text) for (_, decode), text in zip(self._parts, texts, strict=True)])
            yield parts if self._is_tuple else parts[0], self.rows.read(ctx, data)

    def count(self, ctx: ReadContext, *leading: str | int) -> int:
        """How many rows `items` would yield; the cost does not depend on their number."""
        return ctx.store.count(*self._range(leading))[0]

    def _charge_key(self, ctx: ReadContext) -> None:
        ctx.store.surcharge(ctx.store.rules.prices.table_key * len(self._parts))

    def _key(self, key: Any) -> bytes:
        if self._single is not None:
            return self._prefix + self._single(key)
        if not isinstance(key, tuple) or len(key) != len(self._parts):
            raise TypeError(f"a key of this table is a tuple of {len(self._parts)} parts")
        return self._prefix + b"/".join([encode(part) for (encode, _), part in zip(self._parts, key, strict=True)])

    def _range(self, leading: tuple[str | int, ...]) -> tuple[bytes, bytes]:
        if len(leading) >= len(self._parts):
            raise TypeError("these are not the first parts of a tuple, but a whole key: use `get`")
        start = self._prefix + b"".join([self._parts[at][0](part) + b"/" for at, part in enumerate(leading)])
        return start, start[:-1] + b"0"  # the character after the slash


def _part(declared: Any, where: str, *, is_last: bool) -> _Part:
    kind = None if declared is ... else kinds.type_info(declared)
    match kind.type if isinstance(kind, kinds.Metadata) else kind:
        case kinds.IntType():
            return _number_key, lambda text: int(text[1:]) - _NUMBER_END if text[:1] == b"-" else int(text)
        case kinds.StrType():
            return (str.encode, bytes.decode) if is_last else (escaped, unescaped)
    raise TypeError(f"a key of {where} is a str, an int, or a tuple of a fixed number of them")


def _number_key(number: int) -> bytes:
    """Twenty digits, which sort as the numbers do."""
    if type(number) is not int:
        raise TypeError(f"this part of a key is an int, not {type(number).__name__}")
    if not -_NUMBER_END <= number < _NUMBER_END:
        raise TypedRefusal.KEY_NUMBER.error(digits_max=KEY_DIGITS_MAX)
    return b"%020d" % number if number >= 0 else b"-%020d" % (number + _NUMBER_END)


def escaped(part: str) -> bytes:
    """A part of a key or topic without a slash, so that no client can reach into another part."""
    return str.encode(part).replace(b"%", b"%25").replace(b"/", b"%2F")


def unescaped(part: bytes) -> str:
    """The inverse of `escaped`."""
    return part.replace(b"%2F", b"/").replace(b"%25", b"%").decode()
