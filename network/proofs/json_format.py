"""The canonical JSON file format of receipts and other proofs.

Each value has exactly one representation. Bytes are lowercase hex. Minor units are decimal strings,
because parsers that use doubles would round them. Enumerated values (status, reason, rule, kind,
phase) are written by name only, and no information appears twice, so a file cannot contradict
itself. The transaction is written field by field and re-encoded when read.

Parsing does not verify a proof; see `tallystick.network.proofs.verifier`.
"""

import re
from collections.abc import Callable, Mapping
from enum import IntEnum
from functools import cache
from typing import Any, Final, TypeAlias, TypeVar

import msgspec
from msgspec import Struct, inspect

from tallystick.network.proofs.aml_findings import DECISIONS, RULE_MAX, Finding2, Unit
from tallystick.network.proofs.non_inclusion import (
    ABSENCE,
    SIGNED_ABSENCE,
    NonInclusionProof,
    SignedNonInclusionProof,
)
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import (
    BLOCK_PROOF,
    RECEIPT,
    BlockProof,
    Cause,
    Finding,
    Outcome,
    Outcome2,
    Receipt,
    Receipt2,
    Status,
)
from tallystick.network.proofs.state_proof import STATE_PROOF, StateProof
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.json_codec import get_placeholder_fields
from tallystick.network.wire.reason_codes import BY_NUMBER, FIRST_BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import (
    ALL_KIND_NAMES,
    KIND_BY_NUMBER,
    KIND_NAMES,
    TRANSACTION,
    kind_number,
    unnamed_kind_number,
)
from tallystick.network.wire.vote_signing import Phase

T = TypeVar("T")
NameTable: TypeAlias = dict[int, str | None]
Document: TypeAlias = dict[str, Any]

FORMAT: Final = "tallystick/receipt"
"""The value of `format`, the first field of a receipt file."""
ABSENCE_FORMAT: Final = "tallystick/absence"
"""The value of `format` in a non-inclusion proof file."""

OPENING_BRACKETS_MAX: Final = 8_192
"""The maximum number of opening brackets and braces in a receipt file, above any valid receipt.

This limits nesting. msgspec follows nesting up to Python's recursion limit, which some libraries
raise far enough to overflow the C stack.
"""

_TYPES_BY_KIND_NAME: Final = {
    name: KIND_BY_NUMBER[number] for number, name in ALL_KIND_NAMES.items()
}


def _enum_names(enum: type[IntEnum]) -> NameTable:
    return {member.value: member.name for member in enum}


def _rule_names(last: int) -> NameTable:
    return {number: f"R{number:02}" for number in range(1, last + 1)}


_FIRST_NUMERIC_VALUE: Final = {
    "cause": len(Cause),
    "kind": len(KIND_NAMES) + 1,
    "reason": FIRST_BY_NUMBER,
    "unit": len(Unit),
}
"""For each field, the first value that version 2 files write as a number instead of a name.

This lets the current release read values that later releases add.
"""

_OUTCOME_NAME_TABLES: Final[dict[str, NameTable]] = {
    "status": _enum_names(Status),
    "kind": dict(KIND_NAMES),
    "reason": {0: None}
    | {number: reason.code for number, reason in BY_NUMBER.items() if number < FIRST_BY_NUMBER},
}
NAME_TABLES: Final[dict[tuple[type, str], NameTable]] = {
    (Certificate, "phase"): _enum_names(Phase),
    **{
        (type_, name): names
        for type_ in (Outcome, Outcome2)
        for name, names in _OUTCOME_NAME_TABLES.items()
    },
    (Outcome, "cause"): {Cause.TRANSACTION.value: Cause.TRANSACTION.name},
    (Outcome2, "cause"): _enum_names(Cause),
    (Finding, "rule"): _rule_names(30),
    (Finding2, "rule"): _rule_names(RULE_MAX),
    (Finding, "outcome"): dict(enumerate(DECISIONS)),
    (Finding2, "outcome"): dict(enumerate(DECISIONS)),
    (Finding2, "unit"): _enum_names(Unit),
}
"""The numeric fields that are written as names, with their name tables."""

_DECIMAL_FIELDS: Final = {(Finding2, name) for name in ("observed", "threshold", "headroom")}
"""The fields written as decimal strings, in addition to those that end in `_minor`."""


def receipt_to_bytes(receipt: Receipt) -> bytes:
    """Serialize a receipt as a canonical JSON file.

    Args:
        receipt: The receipt to serialize.

    Returns:
        The file contents. Store the returned bytes unchanged: `receipt_from_bytes` rejects any
        reformatting.

    Raises:
        Refused: The receipt contains a value that the format cannot represent.
    """
    compact_json = msgspec.json.encode(receipt_to_document(receipt))
    return msgspec.json.format(compact_json, indent=2) + b"\n"


def receipt_from_bytes(data: bytes) -> Receipt:
    """Parse a receipt file. This does not verify the receipt; use `verify_receipt` for that.

    Args:
        data: The file contents, exactly as `receipt_to_bytes` wrote them.

    Returns:
        The unverified receipt.

    Raises:
        Refused: The file is invalid. The reason is OVERSIZED, MALFORMED or NON_CANONICAL.
    """
    receipt = receipt_from_document(parse_proof_json(data))
    if receipt_to_bytes(receipt) != data:
        raise Refused(
            RejectReason.NON_CANONICAL,
            "the receipt file is not in canonical form; it may have been edited or reformatted",
        )
    return receipt


def absence_to_bytes(absence: NonInclusionProof) -> bytes:
    """Serialize a non-inclusion proof as a canonical JSON file.

    Args:
        absence: The proof to serialize.

    Returns:
        The file contents. Store the returned bytes unchanged: `absence_from_bytes` rejects any
        reformatting.

    Raises:
        Refused: The proof contains a value that the format cannot represent.
    """
    compact_json = msgspec.json.encode(absence_to_document(absence))
    return msgspec.json.format(compact_json, indent=2) + b"\n"


def absence_from_bytes(data: bytes) -> NonInclusionProof:
    """Parse a non-inclusion proof file. This does not verify it; use `verify_absence` for that.

    Args:
        data: The file contents, exactly as `absence_to_bytes` wrote them.

    Returns:
        The unverified proof.

    Raises:
        Refused: The file is invalid. The reason is OVERSIZED, MALFORMED or NON_CANONICAL.
    """
    absence = absence_from_document(parse_proof_json(data))
    if absence_to_bytes(absence) != data:
        raise Refused(
            RejectReason.NON_CANONICAL,
            "the proof file is not in canonical form; it may have been edited or reformatted",
        )
    return absence


def is_absence(data: bytes) -> bool:
    """Return whether a file declares itself to be a non-inclusion proof, without parsing it."""
    return re.match(rb'\s*{\s*"format"\s*:\s*"tallystick/absence"', data) is not None


def absence_to_document(absence: NonInclusionProof) -> Document:
    """Convert a non-inclusion proof to a JSON object. Raises `Refused` if that is impossible."""
    document = to_document(absence)
    document["transaction"] = _raw_transaction_to_document(absence.transaction)
    return {"format": ABSENCE_FORMAT} | document


def absence_from_document(document: object) -> NonInclusionProof:
    """Parse a non-inclusion proof from a JSON object, which must be complete and canonical."""
    fields = _extract_proof_fields(document, ABSENCE_FORMAT)
    proof = fields.get("proof")
    absence: NonInclusionProof = (
        SIGNED_ABSENCE.decode(_document_to_msgpack(SignedNonInclusionProof, fields))
        if isinstance(proof, dict) and "signatures" in proof
        else ABSENCE.decode(_document_to_msgpack(NonInclusionProof, fields))
    )
    _require_canonical(absence_to_document(absence), document)
    return absence


def receipt_to_document(receipt: Receipt) -> Document:
    """Convert a receipt to a JSON object. Raises `Refused` for unrepresentable values."""
    document = to_document(receipt)
    document["transaction"] = _raw_transaction_to_document(receipt.transaction)
    return {"format": FORMAT} | document


def receipt_from_document(document: object) -> Receipt:
    """Parse a receipt from a JSON object, which must be complete and canonical."""
    fields = _extract_proof_fields(document, FORMAT)
    receipt = RECEIPT.decode(
        _document_to_msgpack(Receipt2 if "findings" in fields else Receipt, fields)
    )
    _require_canonical(receipt_to_document(receipt), document)
    return receipt


def parse_proof_json(data: bytes) -> object:
    """Parse a proof file as JSON within the size and nesting limits.

    Raises `Refused` with OVERSIZED or MALFORMED.
    """
    if len(data) > bounds.RECEIPT_BYTES_MAX:
        raise Refused(RejectReason.OVERSIZED, bytes=len(data), bytes_max=bounds.RECEIPT_BYTES_MAX)
    if data.count(b"[") + data.count(b"{") > OPENING_BRACKETS_MAX:
        raise Refused(
            RejectReason.MALFORMED,
            "the file contains too many JSON objects and arrays for a receipt",
        )
    try:
        return msgspec.json.decode(data)
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
        raise Refused(RejectReason.MALFORMED, f"the file is not JSON: {error}") from None


def _extract_proof_fields(document: object, format_: str) -> dict[str, object]:
    """Check a proof's format tag and return its fields, with the encoded transaction in hex."""
    fields = dict(_require_object(document, "the document"))
    if fields.pop("format", None) != format_:
        raise Refused(RejectReason.MALFORMED, f"the document's format is not {format_}")
    fields["transaction"] = _raw_transaction_from_document(fields.get("transaction")).hex()
    return fields


def _raw_transaction_to_document(raw: bytes) -> Document:
    """Convert an encoded transaction to a JSON object with named fields.

    A type outside `KIND_NAMES` is written as its number and raw bytes, which every release reads.
    """
    unknown_kind = unnamed_kind_number(raw)
    if unknown_kind is not None:
        return {"kind": unknown_kind, "bytes": raw.hex()}
    return transaction_to_document(TRANSACTION.decode(raw))


def _raw_transaction_from_document(document: object) -> bytes:
    if not (isinstance(document, dict) and "bytes" in document):
        transaction = transaction_from_document(document)
        if kind_number(transaction) not in KIND_NAMES:
            raise Refused(RejectReason.MALFORMED, "transaction: unknown kind")
        return TRANSACTION.encode(transaction)
    raw = _parse_hex(document["bytes"], "transaction")
    if unnamed_kind_number(raw) is None:
        raise Refused(RejectReason.MALFORMED, "transaction: unknown kind")
    _require_canonical(_raw_transaction_to_document(raw), document)
    return raw


def block_proof_from_document(document: object) -> BlockProof:
    """Parse a `BlockProof` from its canonical JSON object, or raise `Refused`."""
    return from_document(BlockProof, BLOCK_PROOF, document)


def state_proof_from_document(document: object) -> StateProof:
    """Parse a `StateProof` from its canonical JSON object, or raise `Refused`."""
    return from_document(StateProof, STATE_PROOF, document)


def to_document(value: Struct) -> Document:
    """Convert any proof struct to a JSON object, keeping the field order."""
    document: Document = _build_struct_converters(type(value))[0](value)
    return document


def transaction_to_document(transaction: Transaction) -> Document:
    """Convert a transaction to a JSON object with its type name and fields."""
    kind = ALL_KIND_NAMES[kind_number(transaction)]
    return {"kind": kind} | to_document(transaction)


def transaction_from_document(document: object) -> Transaction:
    """Parse a transaction from its canonical JSON object, or raise `Refused`."""
    fields = dict(_require_object(document, "transaction"))
    name = fields.pop("kind", None)
    kind = _TYPES_BY_KIND_NAME.get(name) if isinstance(name, str) else None
    if kind is None:
        raise Refused(RejectReason.MALFORMED, "transaction: unknown kind")
    transaction = TRANSACTION.decode(_document_to_msgpack(kind, fields))
    _require_canonical(transaction_to_document(transaction), document)
    return transaction


def from_document(type_: type[T], codec: Codec[T], document: object) -> T:
    """Parse any proof struct from its canonical JSON object, or raise `Refused`."""
    value = codec.decode(_document_to_msgpack(type_, document))
    if isinstance(value, Struct):
        _require_canonical(to_document(value), document)
    return value


def _document_to_msgpack(type_: type, document: object) -> bytes:
    """Convert a JSON object to the binary encoding, so that the codec can validate every field."""
    try:
        return msgspec.msgpack.encode(_build_struct_converters(type_)[1](document))
    except (OverflowError, UnicodeEncodeError) as error:
        raise Refused(RejectReason.MALFORMED, str(error)) from None


def _require_canonical(reserialized: Document, document: object) -> None:
    """Raise `Refused(NON_CANONICAL)` unless the re-serialized value equals the input document."""
    canonical_json = msgspec.json.encode(reserialized, order="sorted")
    if canonical_json != msgspec.json.encode(document, order="sorted"):
        raise Refused(RejectReason.NON_CANONICAL, "the document is not in canonical form")


# Converters generated from a struct's fields: (value → JSON, JSON → MessagePack value).

Converters: TypeAlias = tuple[Callable[[Any], Any], Callable[[Any], Any]]


@cache
def _build_struct_converters(type_: type) -> Converters:
    """Return the functions that convert a struct to a JSON object, and that to a field list."""
    info = inspect.type_info(type_)
    if not isinstance(info, inspect.StructType):
        raise TypeError(f"{type_} is not a struct")
    placeholders = get_placeholder_fields(type_)
    fields = {
        field.name: _build_field_converters(type_, field)
        for field in info.fields
        if field.name not in placeholders
    }
    # Only leading fields can be placeholders here.
    tag_prefix = [] if info.tag is None else [info.tag]
    prefix = [*tag_prefix, *placeholders.values()]

    def to_json(value: Any) -> Document:
        return {name: serialize(getattr(value, name)) for name, (serialize, _) in fields.items()}

    def from_json(document: Any) -> list[Any]:
        json_fields = _require_object(document, type_.__name__)
        if json_fields.keys() != fields.keys():
            mismatched_fields = ", ".join(sorted(map(str, json_fields.keys() ^ fields.keys())))
            raise Refused(
                RejectReason.MALFORMED,
                f"{type_.__name__}: missing or unknown fields: {mismatched_fields}",
            )
        return prefix + [parse(json_fields[name]) for name, (_, parse) in fields.items()]

    return to_json, from_json


def _build_field_converters(type_: type, field: inspect.Field) -> Converters:
    field_path = f"{type_.__name__}.{field.name}"
    names = NAME_TABLES.get((type_, field.name))
    if names is not None:
        first_numeric = get_first_numeric_value(type_, field.name)
        return _build_enum_converters(names, field_path, first_numeric)
    if is_decimal_field(type_, field.name):
        return _build_decimal_converters(field.type, field_path)
    return _build_type_converters(field.type, field_path)


def get_first_numeric_value(type_: type, field: str) -> int | None:
    """Return the first value of an enumerated field that is written as a number, if any is."""
    return _FIRST_NUMERIC_VALUE.get(field) if type_ in (Outcome2, Finding2) else None


def is_decimal_field(type_: type, field: str) -> bool:
    """Return whether a field's integers are written as decimal strings."""
    return field.endswith("_minor") or (type_, field) in _DECIMAL_FIELDS


def _build_decimal_converters(info: inspect.Type, field_path: str) -> Converters:
    if isinstance(info, inspect.VarTupleType):
        return (
            lambda values: [str(value) for value in values],
            lambda texts: [
                _parse_decimal(text, field_path) for text in _require_type(list, texts, field_path)
            ],
        )
    return str, lambda text: _parse_decimal(text, field_path)


def _build_type_converters(info: inspect.Type, field_path: str) -> Converters:
    """Return a pair of functions that convert a value of this type to JSON and back."""
    match info:
        case inspect.BytesType():
            return bytes.hex, lambda text: _parse_hex(text, field_path)
        case inspect.StructType(cls=cls):
            return _build_struct_converters(cls)
        case inspect.VarTupleType(item_type=item_type):
            to_json, from_json = _build_type_converters(item_type, field_path)
            return (
                lambda values: [to_json(value) for value in values],
                lambda values: [
                    from_json(value) for value in _require_type(list, values, field_path)
                ],
            )
        case inspect.UnionType(types=(inner_type, inspect.NoneType())):
            to_json, from_json = _build_type_converters(inner_type, field_path)
            return (
                lambda value: None if value is None else to_json(value),
                lambda value: None if value is None else from_json(value),
            )
        case inspect.BoolType():
            return bool, lambda value: _require_type(bool, value, field_path)
        case inspect.IntType():
            return int, lambda value: _require_type(int, value, field_path)
        case inspect.StrType():
            return str, lambda value: _require_type(str, value, field_path)
        case _:
            raise TypeError(f"{field_path} has a type that cannot be written as JSON")


def _build_enum_converters(
    names: NameTable, field_path: str, first_numeric: int | None
) -> Converters:
    """Return a pair of functions that convert an enumerated value to its JSON name and back.

    Values from `first_numeric` upwards belong to newer releases and stay numbers.
    """
    numbers = {name: number for number, name in names.items()}

    def to_json(number: int) -> str | int | None:
        if first_numeric is not None and number >= first_numeric:
            return number
        if number not in names:
            raise Refused(RejectReason.MALFORMED, f"{field_path}: unknown value {number}")
        return names[number]

    def from_json(name: object) -> int:
        if first_numeric is not None and type(name) is int and name >= first_numeric:
            return name
        if not (name is None or isinstance(name, str)) or name not in numbers:
            raise Refused(RejectReason.MALFORMED, f"{field_path}: unknown name")
        return numbers[name]

    return to_json, from_json


def _require_object(value: object, field_path: str) -> Mapping[str, object]:
    return _require_type(dict, value, field_path)


def _require_type(type_: type[T], value: object, field_path: str) -> T:
    if type(value) is not type_:  # exact type check, because bool is a subclass of int
        raise Refused(RejectReason.MALFORMED, f"{field_path}: expected {type_.__name__}")
    return value


def _parse_hex(value: object, field_path: str) -> bytes:
    try:
        return bytes.fromhex(_require_type(str, value, field_path))
    except ValueError:
        raise Refused(RejectReason.MALFORMED, f"{field_path}: expected a hex string") from None


def _parse_decimal(value: object, field_path: str) -> int:
    text = _require_type(str, value, field_path)
    if not (text.isascii() and text.isdecimal() and len(text) <= 19):
        raise Refused(RejectReason.MALFORMED, f"{field_path}: expected a decimal string")
    return int(text)
