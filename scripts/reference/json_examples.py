"""Builds an example of a JSON body from its schema."""

import json
import re
from typing import Any, Final

from reference.formatting import WIDTH
from tallystick.server.http.receipt_schemas import RECEIPT_REF

_ACCOUNT, _HASH = "8d41" * 10, "5c9e" * 16
_VALUES: Final[dict[str, tuple[object, ...]]] = {
    r"(^|_)(account|payer|payee|debtor|creditor|other)s?$": (_ACCOUNT,),
    r"minor|balance": ("12500", 12500),
    r"amount": ("125.00",),
    r"asset|currency": ("EUR",),
    r"(time|until|ed|since|at|by|deadline|from)_ms$": (1767603600000,),
    r"exponent": (2,),
    r"height": (48210,),
    r"url": ("https://bank-a.example/events",),
    r"": ("text", _HASH, _ACCOUNT, f"02{_HASH}", _HASH * 2, "12500", "48210-17", "48210-17.1", 1),
}
"""Candidates for the fields whose names match each pattern. The first valid one is used."""


def list_json_bodies(operation: dict[str, Any]) -> dict[str, Any]:
    """Return the schemas of an operation's request and successful response, if they are JSON."""
    bodies = {"request": operation.get("requestBody"), "response": operation["responses"]["200"]}
    schemas = {
        part: body["content"]["application/json"]["schema"]
        for part, body in bodies.items()
        if body and "application/json" in body["content"]
    }
    # Of a route's alternative responses, the default one is listed last.
    return {part: schema.get("anyOf", [schema])[-1] for part, schema in schemas.items()}


def build_example(schema: dict[str, Any], models: dict[str, Any], name: str = "") -> object:
    """Return a valid value for the field `name`."""
    if "$ref" in schema:
        return build_example(models[schema["$ref"].rpartition("/")[2]], models, name)
    if choices := schema.get("anyOf") or schema.get("oneOf"):
        if choices == [{"$ref": RECEIPT_REF}, {"type": "null"}]:
            return None  # it would be most of the example
        example = build_example(choices[0], models, name)
        return None if example == "text" and {"type": "null"} in choices else example
    if "enum" in schema or "const" in schema:
        return schema.get("enum", [schema.get("const")])[0]
    values = [value for key, row in _VALUES.items() if re.search(key, name) for value in row]
    match schema.get("type"):
        case "object":
            fields = schema.get("properties", {})
            names = schema.get("required", fields)
            return {field: build_example(fields[field], models, field) for field in names}
        case "array":
            items = schema.get("prefixItems") or [schema["items"]]
            return [build_example(item, models, name) for item in items]
        case "string":
            texts = (value for value in values if isinstance(value, str))
            return next(text for text in texts if re.search(schema.get("pattern", ""), text))
        case "integer" | "number":
            return next(value for value in values if isinstance(value, int))
    return True if schema.get("type") == "boolean" else None


def format_json(value: object, depth: int = 9, indent: str = "") -> str:
    """Format JSON. A value that is short, or nested more than `depth` levels, takes one line."""
    line, inner = json.dumps(value), indent + "  "
    if not depth or len(line) < WIDTH // 2 or not isinstance(value, dict | list):
        return line
    keys = [f"{json.dumps(key)}: " if isinstance(value, dict) else "" for key in value]
    items = zip(keys, value.values() if isinstance(value, dict) else value, strict=True)
    body = ",\n".join(inner + key + format_json(item, depth - 1, inner) for key, item in items)
    return f"{line[0]}\n{body}\n{indent}{line[-1]}"
