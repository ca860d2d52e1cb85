"""The built-in queries about tables, as the gateway serves them under /tables/."""

from typing import Final

from bft.client.typed.interface import Interface, Signature
from bft.protocol.values.schema import Schema
from bft.service.calls import Method
from bft.service.table_queries import GET, LIST, PAGE

STRING: Final[Schema] = {"type": "string"}
NULL: Final[Schema] = {"type": "null"}


def record(title: str, **properties: Schema) -> Schema:
    """Return the schema of a record whose fields are all required."""
    return {"type": "object", "title": title, "properties": properties, "required": list(properties)}


_STRINGS: Final[Schema] = {"type": "array", "items": STRING}
_INTEGER: Final[Schema] = {"type": "integer"}
_ANY: Final[Schema] = {}  # the document is public, so it does not describe the service's tables
_INFO: Final = record(
    "TableInfo", name=STRING, key_types=_STRINGS, row_schema=_ANY, indexes=_STRINGS, rows=_INTEGER, set_aside=_INTEGER
)
_ROW: Final = record("TableRow", key=_ANY, row=_ANY, unconverted={"type": "boolean"}) | {"required": ["key", "row"]}
_PAGE: Final = record("TablePage", items={"type": "array", "items": _ROW}, cursor={"anyOf": [STRING, NULL]})


def _signature(method: Method, result: Schema, summary: str) -> Signature:
    description = f"{summary} Requires a role with read_tables."
    return Signature(
        query=True, role=None, arguments=method.arguments.schema(1), result=result, description=description
    )


TABLES: Final = Interface(
    version=1,
    operations={
        LIST.name: _signature(LIST, {"type": "array", "items": _INFO}, "List the tables that the caller may read."),
        GET.name: _signature(GET, {"anyOf": [_ROW, NULL]}, "Get the row whose key has these parts, or null."),
        PAGE.name: _signature(PAGE, _PAGE, "Get one page of a table or an index."),
    },
)
# An operation named `tables` has only the paths /tables and /tables/receipt, so it cannot clash with these.
TABLE_PATHS: Final = {"/tables/list": LIST.name, "/tables/get": GET.name, "/tables/page": PAGE.name}
