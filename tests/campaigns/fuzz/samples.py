"""Python values that no call can carry, with what becomes of them when an operation returns them."""

from typing import Final, NamedTuple


class Sample(NamedTuple):
    declared: str
    expression: str
    json: str = ""  # empty if the call is refused
    code: str = "internal"


CLASSES: Final = """
class Even(Record):
    number: int
    def __post_init__(self):
        if self.number % 2:
            raise ValueError("odd")
        self.number = abs(self.number)

class Pair(Record):
    left: int
    right: str = "r"

class Triple(Pair):
    secret: int = 0

class Colour(Enum):
    RED = "red"

def changed(record, number):
    record.number = number
    return record
"""
SAMPLES: Final = [
    Sample("list[list[str]]", "{frozenset('ab'), frozenset('cd')}"),
    Sample("bytes", "'deadbeef'"),
    Sample("str", "b'abc'"),
    Sample("str", "Decimal(1)"),
    Sample("int", "True"),
    Sample("int", "1.0"),
    Sample("bool", "1"),
    Sample("date", "ctx.now"),
    Sample("datetime", "datetime(2027, 1, 1)"),
    Sample("UUID", "str(UUID(int=1))"),
    Sample("Annotated[Decimal, places(1)]", "Decimal('0.25')"),
    Sample("dict[str, int]", "{1: 1}"),
    Sample("tuple[int, int]", "(1, 2, 3)"),
    Sample("Literal['a', 1]", "'b'"),
    Sample("Annotated[int, Meta(multiple_of=2)]", "1"),
    Sample("Annotated[str, Meta(pattern='^a')]", "'b'"),
    Sample("Annotated[bytes, Meta(min_length=1)]", "b''"),
    Sample("Annotated[dict[str, int], Meta(max_length=0)]", "{'a': 1}"),
    Sample("int", "10**256", code="bad_value"),
    Sample("int", "-(10**256)", code="bad_value"),
    Sample("int", "10**256 - 1", "9" * 256),
    Sample("str", "chr(0xD800)", code="bad_value"),
    Sample("None", "0"),
    Sample("list[int]", "[True]"),
    Sample("list[str]", "'ab'"),
    Sample("Literal[0, 1]", "True"),
    Sample("int | str", "None"),
    Sample("tuple[int, int]", "(1,)"),
    Sample("Annotated[int, Meta(lt=3)]", "3"),
    Sample("Annotated[int, Meta(gt=3)]", "3"),
    Sample("Annotated[int, Meta(ge=3, lt=4)]", "3", "3"),
    Sample("Annotated[str, Meta(min_length=2)]", "'\u00e9'"),
    Sample("Annotated[bytes, Meta(max_length=1)]", "b'ab'"),
    Sample("Annotated[list[int], Meta(min_length=1)]", "[]"),
    Sample("Annotated[dict[str, int], Meta(min_length=1)]", "{}"),
    Sample("Annotated[Decimal, places(1, ge=0, lt=1)]", "Decimal(1)"),
    Sample("Annotated[Decimal, places(1, ge=0, lt=1)]", "Decimal('-0')", '"0.0"'),
    Sample("Annotated[Decimal, places(1, gt=0)]", "Decimal(0)"),
    Sample("Annotated[Decimal, places(2)]", "Decimal('1E+2')", '"100.00"'),
    Sample("Annotated[Decimal, places(2)]", "Decimal('0.5000')", '"0.50"'),
    Sample("Annotated[Decimal, places(2)]", "Decimal('NaN')"),
    Sample("datetime", "datetime.fromisoformat('2027-01-01T01:00+02:00')", '"2026-12-31T23:00:00Z"'),
    Sample("bytes", "bytearray(b'a')", '"YQ=="'),
    Sample("Colour", "'red'", '"red"'),
    Sample("Even", "changed(Even(0), 1)"),
    Sample("Even", "changed(Even(0), -2)", '{"number":2}'),
    Sample("Pair", "Triple(1)", '{"left":1,"right":"r"}'),
    Sample("Pair", "{'left': 1}", '{"left":1,"right":"r"}'),
    Sample("Pair", "{'right': 'r'}"),
    Sample("PublicKey", "bytes(31)"),
    Sample("Page[int, str]", "Page([Item(1, 'a')], None)", '{"items":[{"key":1,"row":"a"}],"cursor":null}'),
    Sample("bool", "self.notes.has(ctx, ('a', True))"),
    Sample("bool", "self.notes.has(ctx, ('a',))"),
    Sample("int", "self.notes.count(ctx, 'a', 1)"),
    Sample("int", "self.notes.get(ctx, ('a', 1), 7)", "7"),
    Sample("None", "self.notes.page(ctx, cursor='0').cursor", code="bad_argument"),
    Sample("None", "ctx.read_only().store.put(b'a', b'')"),
    Sample("None", "ctx.emit(bytes(257), b'')", code="bad_event"),
    Sample("None", "ctx.emit(b'', bytes(65537))", code="bad_event"),
    Sample("None", "(ctx.store.put(b'raw/a', b'lost'), sys.exit())"),
]
