"""Converts the results of a typed service for libraries that only know the types of JSON."""

from typing import Any

from bft.protocol.values.newer_values import as_json


def jsonable(value: object) -> Any:
    """Convert a typed service's result to dicts, lists and scalars that `json.dumps` and web frameworks accept.

    Records become dicts, at any depth. A Decimal becomes a string, so it loses no digits. Times, dates and durations
    become strings in ISO 8601, and bytes become base64. Fields and values from a newer version of the service are
    included as they were received. Raises TypeError for an object that cannot be converted.
    """
    return as_json(value)
