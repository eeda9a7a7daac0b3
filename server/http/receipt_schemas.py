"""Derives the OpenAPI schemas of a receipt file from the structs that `json_format` writes."""

from inspect import getdoc
from typing import Final

from msgspec import inspect

from tallystick.network.proofs import json_format
from tallystick.network.proofs.receipts import Outcome, Outcome2, Receipt, Receipt2
from tallystick.network.wire.json_codec import get_placeholder_fields
from tallystick.network.wire.transactions import Payment
from tallystick.server.http.schema_rules import REF_PREFIX, Schema

RECEIPT_REF: Final = f"{REF_PREFIX}Receipt"
_FIRST_VERSIONS: Final[dict[type, type]] = {Receipt2: Receipt, Outcome2: Outcome}
"""One schema describes both versions, and requires only the fields of the first."""
_HEX_PATTERN: Final = "^([0-9a-f]{2})*$"
_NAME_OR_NUMBER: Final = "ReceiptNameOrNumber"


def build_receipt_schemas() -> dict[str, Schema]:
    """Return the schema `Receipt` and those that it refers to, by name."""
    schemas: dict[str, Schema] = {}
    schemas[_NAME_OR_NUMBER] = {
        "description": "A name, or the number of a value that is newer than the file format.",
        "anyOf": [{"type": "string"}, {"type": "integer"}],
    }
    schemas["ReceiptTransaction"] = {
        "description": (
            "The signed transaction. These are a payment's fields, and other kinds have their own. "
            "A `kind` that is a number comes with `bytes` alone."
        ),
        "type": "object",
        "properties": {
            "kind": {"$ref": REF_PREFIX + _NAME_OR_NUMBER},
            "bytes": {"type": "string", "pattern": _HEX_PATTERN},
            **_describe_fields(Payment, schemas),
        },
        "required": ["kind"],
    }
    _describe_struct(Receipt2, schemas)
    receipt = schemas["Receipt"]
    receipt["required"].insert(0, "format")
    receipt["properties"] = {
        "format": {"type": "string", "const": json_format.FORMAT},
        **receipt["properties"],
        "transaction": {"$ref": f"{REF_PREFIX}ReceiptTransaction"},
    }
    return schemas


def _describe_struct(struct: type, schemas: dict[str, Schema]) -> Schema:
    """Add a struct's schema to `schemas`, and return the reference to it."""
    first_version = _FIRST_VERSIONS.get(struct, struct)
    name = "Receipt" + first_version.__name__.removeprefix("Receipt")
    summary = (getdoc(first_version) or "").partition("\n\n")[0]
    schemas[name] = {
        "description": " ".join(summary.split()),
        "type": "object",
        "properties": _describe_fields(struct, schemas),
        "required": [field.name for field in _list_fields(first_version)],
    }
    return {"$ref": REF_PREFIX + name}


def _list_fields(struct: type) -> list[inspect.Field]:
    info = inspect.type_info(struct)
    if not isinstance(info, inspect.StructType):
        raise TypeError(f"{struct} is not a struct")
    return [field for field in info.fields if field.name not in get_placeholder_fields(struct)]


def _describe_fields(struct: type, schemas: dict[str, Schema]) -> dict[str, Schema]:
    return {field.name: _describe_field(struct, field, schemas) for field in _list_fields(struct)}


def _describe_field(struct: type, field: inspect.Field, schemas: dict[str, Schema]) -> Schema:
    schema: Schema = {"type": "string"}
    if names := json_format.NAME_TABLES.get((struct, field.name)):
        if json_format.get_first_numeric_value(struct, field.name) is not None:
            schema = {"$ref": REF_PREFIX + _NAME_OR_NUMBER}
        return {"anyOf": [schema, {"type": "null"}]} if None in names.values() else schema
    if json_format.is_decimal_field(struct, field.name):
        schema["pattern"] = "^[0-9]{1,19}$"
        is_list = isinstance(field.type, inspect.VarTupleType)
        return {"type": "array", "items": schema} if is_list else schema
    return _describe_type(field.type, schemas)


def _describe_type(info: inspect.Type, schemas: dict[str, Schema]) -> Schema:
    match info:
        case inspect.BytesType():
            return {"type": "string", "pattern": _HEX_PATTERN}
        case inspect.StructType(cls=struct):
            return _describe_struct(struct, schemas)
        case inspect.VarTupleType(item_type=item_type):
            return {"type": "array", "items": _describe_type(item_type, schemas)}
        case inspect.UnionType(types=(inner_type, inspect.NoneType())):
            return {"anyOf": [_describe_type(inner_type, schemas), {"type": "null"}]}
        case inspect.BoolType():
            return {"type": "boolean"}
        case inspect.IntType():
            return {"type": "integer"}
        case inspect.StrType():
            return {"type": "string"}
        case _:
            raise TypeError(f"{info} cannot be written as JSON")
