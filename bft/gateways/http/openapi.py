"""The OpenAPI 3.1 document of a typed service behind the gateway."""

from typing import Any, Final

from bft.ops.interface import Interface, Signature
from bft.service.declarations import BOUND_KEYWORDS
from bft.service.schema import Schema

_JSON: Final = "application/json"
_FAILURE: Final[Schema] = {
    "type": "object",
    "properties": {
        "code": {"type": "string"},
        "message": {"type": "string"},
        "executed": {"type": "string", "enum": ["no", "maybe", "yes"]},
    },
    "required": ["code", "message", "executed"],
}
_FAILURES: Final = {
    "400": "The body is no JSON, or the request is malformed.",
    "403": "The gateway's client does not have the role.",
    "404": "The service no longer has the operation.",
    "408": "The body came too slowly.",
    "413": "The body is too large.",
    "422": "An argument is wrong, or the service refused. Nothing was changed.",
    "502": "The operation was executed, but its result is lost. Do not repeat it.",
    "503": "The operation was not sent to the cluster. Try again later.",
    "504": "The operation may have been executed, or may be executed later.",
}
_RECEIPT_PARAMETERS: Final[dict[str, tuple[Schema, str]]] = {
    "seq": ({"type": "integer", "format": "int64"}, "Of a call, as in its header Bft-Receipt."),
    "ticket": ({"type": "string"}, "Of that call, as in the same header."),
    "offset": ({"type": "integer", "format": "int64"}, "Of an event, in place of seq and ticket."),
    "prefix": ({"type": "string"}, "With which the event's topic begins, if the service insists on it."),
    "fresh": ({"type": "boolean"}, "Bring the cluster to its next checkpoint instead of waiting for it."),
}
_RECEIPT_FAILURES: Final = {
    "400": "The request is malformed.",
    "403": "There is no such call or event, or none that the caller may see.",
    "409": "The receipt would show calls of other callers.",
    "410": "The replicas no longer keep that part of the journal.",
    "422": "The cluster has not come so far.",
    "503": "The replicas have not signed it yet, or do not answer. Try again later.",
}
_TICKET: Final = {"Bft-Receipt": {"description": "The path of the call's receipt.", "schema": {"type": "string"}}}


def document_of(interface: Interface) -> dict[str, Any]:
    """A path for each operation.  Records become components, so that generators give them their names."""
    components = _Components()
    results = {name: components.extracted(each.result) for name, each in interface.operations.items()}
    for schema in interface.topics.values():
        components.extracted(schema)
    components.end_results()
    paths = {}
    for name, each in interface.operations.items():
        body = components.extracted(each.arguments | {"title": f"{_camel_case(name)}Arguments"})
        paths[f"/{name}"] = {"post": _operation(name, each, body, results[name])}
    paths.setdefault("/receipt", {})["get"] = _receipt()
    return {
        "openapi": "3.1.0",
        "info": {"title": interface.title, "description": interface.description, "version": str(interface.version)},
        "paths": paths,
        "components": {"schemas": components.schemas},
    }


class _Components:
    """The named schemas of a document."""

    def __init__(self) -> None:
        self.schemas: dict[str, Schema] = {"Failure": _FAILURE}
        self._of_results: frozenset[str] | None = None  # their names, once the arguments follow

    def end_results(self) -> None:
        """The further schemas are those of arguments."""
        self._of_results = frozenset(self.schemas)

    def extracted(self, schema: Schema) -> Schema:
        """The schema with a reference in place of each record.

        Arguments are closed: they take no unknown field.  Results and events are open to what a newer version may add.
        So a record that is used in both has two components, such as Booking and BookingInput.
        """
        schema = _opened(schema) if self._of_results is None else dict(schema)
        if schema.get("type") == "integer":
            schema["format"] = "int64"  # otherwise generators take 32 bits
        for keyword in schema.keys() & {"items", "additionalProperties"}:
            schema[keyword] = self.extracted(schema[keyword])
        for keyword in schema.keys() & {"anyOf", "prefixItems"}:
            schema[keyword] = [self.extracted(each) for each in schema[keyword]]
        if "properties" not in schema:
            return schema
        schema["properties"] = {name: self.extracted(each) for name, each in schema["properties"].items()}
        schema.pop("default", None)
        title = "".join([c for c in schema.pop("title", "") if c.isascii() and c.isalnum()]) or "Record"
        if self._of_results is not None:
            schema["additionalProperties"] = False
            if title in self._of_results:
                title += "Input"
        name, number = title, 1
        while self.schemas.setdefault(name, schema) != schema:
            number += 1
            name = f"{title}{number}"
        return {"$ref": f"#/components/schemas/{name}"}


def _opened(schema: Schema) -> Schema:
    """The schema of a result without its bounds, and with its values only as documentation, because both may grow.

    A single value stays binding: it is the tag by which a client tells the members of a union apart.
    """
    is_tuple = "prefixItems" in schema
    opened = {keyword: value for keyword, value in schema.items() if keyword not in BOUND_KEYWORDS or is_tuple}
    opened.pop("propertyNames", None)
    if len(opened.get("enum", ())) > 1:
        opened["x-extensible-enum"] = opened["examples"] = opened.pop("enum")
    return opened


def _camel_case(name: str) -> str:
    return name.title().replace("_", "")


def _success(result: Schema) -> dict[str, Any]:
    if result.get("type") == "null":  # generators have no type for it
        return {"description": "The operation was executed. The body is `null`."}
    return {"description": "The result.", "content": {_JSON: {"schema": result}}}


def _operation(name: str, signature: Signature, arguments: Schema, result: Schema) -> dict[str, Any]:
    notes = ["Only reads."] * signature.query + [f"Takes the role {signature.role}."] * (signature.role is not None)
    return {
        "operationId": name,
        "description": "\n\n".join(filter(None, [signature.description, *notes])),
        "requestBody": {"required": bool(signature.arguments["required"]), "content": {_JSON: {"schema": arguments}}},
        "responses": {"200": _success(result) | ({} if signature.query else {"headers": _TICKET})} | _failed(_FAILURES),
    }


def _receipt() -> dict[str, Any]:
    file = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
    return {
        "operationId": "get-receipt-afterwards",  # no operation's name has a hyphen
        "description": "The receipt of an earlier call or of an event, for `bft receipt verify`.",
        "parameters": [
            {"name": name, "in": "query", "schema": schema, "description": text}
            for name, (schema, text) in _RECEIPT_PARAMETERS.items()
        ],
        "responses": {"200": {"description": "The receipt's file.", "content": file}} | _failed(_RECEIPT_FAILURES),
    }


def _failed(failures: dict[str, str]) -> dict[str, Any]:
    failure = {_JSON: {"schema": {"$ref": "#/components/schemas/Failure"}}}
    return {status: {"description": text, "content": failure} for status, text in failures.items()}
