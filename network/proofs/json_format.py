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
from tallystick.network.proofs.non_inclusion import ABSENCE, Absence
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
from tallystick.network.wire.reason_codes import BY_NUMBER, FIRST_BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import (
    ALL_KIND_NAMES,
    KIND_NAMES,
    KIND_OF,
    TRANSACTION,
    kind_of,
    unnamed_kind,
)
from tallystick.network.wire.vote_signing import Phase

T = TypeVar("T")
Names: TypeAlias = dict[int, str | None]
Document: TypeAlias = dict[str, Any]

FORMAT: Final = "tallystick/receipt"
"""The value of `format`, the first field of a receipt file."""
ABSENCE_FORMAT: Final = "tallystick/absence"
"""The value of `format` in a non-inclusion proof file."""

OPENINGS_MAX: Final = 8_192
"""The maximum number of opening brackets and braces in a receipt file, above any valid receipt.

This limits nesting. msgspec follows nesting up to Python's recursion limit, which some libraries
raise far enough to overflow the C stack.
"""

_KINDS: Final = {name: KIND_OF[number] for number, name in ALL_KIND_NAMES.items()}


def _names(enum: type[IntEnum]) -> Names:
    return {member.value: member.name for member in enum}


def _rules(last: int) -> Names:
    return {number: f"R{number:02}" for number in range(1, last + 1)}


_LATER: Final = {
    "cause": len(Cause),
    "kind": len(KIND_NAMES) + 1,
    "reason": FIRST_BY_NUMBER,
    "unit": len(Unit),
}
"""For each field, the first value that version 2 files write as a number instead of a name.

This lets the current release read values that later releases add.
"""

_OUTCOME: Final[dict[str, Names]] = {
    "status": _names(Status),
    "kind": dict(KIND_NAMES),
    "reason": {0: None}
    | {number: why.code for number, why in BY_NUMBER.items() if number < FIRST_BY_NUMBER},
}
_NAMED: Final[dict[tuple[type, str], Names]] = {
    (Certificate, "phase"): _names(Phase),
    **{(type_, name): names for type_ in (Outcome, Outcome2) for name, names in _OUTCOME.items()},
    (Outcome, "cause"): {Cause.TRANSACTION.value: Cause.TRANSACTION.name},
    (Outcome2, "cause"): _names(Cause),
    (Finding, "rule"): _rules(30),
    (Finding2, "rule"): _rules(RULE_MAX),
    (Finding, "outcome"): dict(enumerate(DECISIONS)),
    (Finding2, "outcome"): dict(enumerate(DECISIONS)),
    (Finding2, "unit"): _names(Unit),
}
"""The numeric fields that are written as names, with their name tables."""

_DECIMALS: Final = {(Finding2, name) for name in ("observed", "threshold", "headroom")}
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
    compact = msgspec.json.encode(receipt_to_document(receipt))
    return msgspec.json.format(compact, indent=2) + b"\n"


def receipt_from_bytes(data: bytes) -> Receipt:
    """Parse a receipt file. This does not verify the receipt; use `verify_receipt` for that.

    Args:
        data: The file contents, exactly as `receipt_to_bytes` wrote them.

    Returns:
        The unverified receipt.

    Raises:
        Refused: The file is invalid. The reason is OVERSIZED, MALFORMED or NON_CANONICAL.
    """
    receipt = receipt_from_document(document_of(data))
    if receipt_to_bytes(receipt) != data:
        raise Refused(
            RejectReason.NON_CANONICAL,
            "the receipt file is not in canonical form; it may have been edited or reformatted",
        )
    return receipt


def absence_to_bytes(absence: Absence) -> bytes:
    """Serialize a non-inclusion proof as a canonical JSON file.

    Args:
        absence: The proof to serialize.

    Returns:
        The file contents. Store the returned bytes unchanged: `absence_from_bytes` rejects any
        reformatting.

    Raises:
        Refused: The proof contains a value that the format cannot represent.
    """
    compact = msgspec.json.encode(absence_to_document(absence))
    return msgspec.json.format(compact, indent=2) + b"\n"


def absence_from_bytes(data: bytes) -> Absence:
    """Parse a non-inclusion proof file. This does not verify it; use `verify_absence` for that.

    Args:
        data: The file contents, exactly as `absence_to_bytes` wrote them.

    Returns:
        The unverified proof.

    Raises:
        Refused: The file is invalid. The reason is OVERSIZED, MALFORMED or NON_CANONICAL.
    """
    absence = absence_from_document(document_of(data))
    if absence_to_bytes(absence) != data:
        raise Refused(
            RejectReason.NON_CANONICAL,
            "the proof file is not in canonical form; it may have been edited or reformatted",
        )
    return absence


def is_absence(data: bytes) -> bool:
    """Return whether a file declares itself to be a non-inclusion proof, without parsing it."""
    return re.match(rb'\s*{\s*"format"\s*:\s*"tallystick/absence"', data) is not None


def absence_to_document(absence: Absence) -> Document:
    """Convert a non-inclusion proof to a JSON object. Raises `Refused` for unrepresentable
    values.
    """
    written = to_document(absence)
    written["transaction"] = _raw_to_document(absence.transaction)
    return {"format": ABSENCE_FORMAT} | written


def absence_from_document(document: object) -> Absence:
    """Parse a non-inclusion proof from a JSON object, which must be complete and canonical."""
    fields = _with_transaction(document, ABSENCE_FORMAT)
    absence = ABSENCE.decode(_packed(Absence, fields))
    _same(absence_to_document(absence), document)
    return absence


def receipt_to_document(receipt: Receipt) -> Document:
    """Convert a receipt to a JSON object. Raises `Refused` for unrepresentable values."""
    written = to_document(receipt)
    written["transaction"] = _raw_to_document(receipt.transaction)
    return {"format": FORMAT} | written


def receipt_from_document(document: object) -> Receipt:
    """Parse a receipt from a JSON object, which must be complete and canonical."""
    fields = _with_transaction(document, FORMAT)
    receipt = RECEIPT.decode(_packed(Receipt2 if "findings" in fields else Receipt, fields))
    _same(receipt_to_document(receipt), document)
    return receipt


def document_of(data: bytes) -> object:
    """Parse a proof file as JSON within the size and nesting limits.

    Raises `Refused` with OVERSIZED or MALFORMED.
    """
    if len(data) > bounds.RECEIPT_BYTES_MAX:
        raise Refused(RejectReason.OVERSIZED, bytes=len(data), bytes_max=bounds.RECEIPT_BYTES_MAX)
    if data.count(b"[") + data.count(b"{") > OPENINGS_MAX:
        raise Refused(
            RejectReason.MALFORMED,
            "the file contains too many JSON objects and arrays for a receipt",
        )
    try:
        return msgspec.json.decode(data)
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
        raise Refused(RejectReason.MALFORMED, f"the file is not JSON: {error}") from None


def _with_transaction(document: object, format_: str) -> dict[str, object]:
    """Check a JSON proof's format tag and return its fields, with the transaction as hex-encoded
    bytes.
    """
    fields = dict(_object(document, "the document"))
    if fields.pop("format", None) != format_:
        raise Refused(RejectReason.MALFORMED, f"the document's format is not {format_}")
    fields["transaction"] = _raw_from_document(fields.get("transaction")).hex()
    return fields


def _raw_to_document(raw: bytes) -> Document:
    """Convert an encoded transaction to a JSON object with named fields.

    A type outside `KIND_NAMES` is written as its number and raw bytes, which every release reads.
    """
    later = unnamed_kind(raw)
    if later is not None:
        return {"kind": later, "bytes": raw.hex()}
    return transaction_to_document(TRANSACTION.decode(raw))


def _raw_from_document(document: object) -> bytes:
    if not (isinstance(document, dict) and "bytes" in document):
        transaction = transaction_from_document(document)
        if kind_of(transaction) not in KIND_NAMES:
            raise Refused(RejectReason.MALFORMED, "transaction: unknown kind")
        return TRANSACTION.encode(transaction)
    raw = _bytes(document["bytes"], "transaction")
    if unnamed_kind(raw) is None:
        raise Refused(RejectReason.MALFORMED, "transaction: unknown kind")
    _same(_raw_to_document(raw), document)
    return raw


def block_from_document(document: object) -> BlockProof:
    """Parse a `BlockProof` from its canonical JSON object, or raise `Refused`."""
    return from_document(BlockProof, BLOCK_PROOF, document)


def state_from_document(document: object) -> StateProof:
    """Parse a `StateProof` from its canonical JSON object, or raise `Refused`."""
    return from_document(StateProof, STATE_PROOF, document)


def to_document(value: Struct) -> Document:
    """Convert any proof struct to a JSON object, keeping the field order."""
    written: Document = _forms(type(value))[0](value)
    return written


def transaction_to_document(transaction: Transaction) -> Document:
    """Convert a transaction to a JSON object with its type name and fields."""
    kind = ALL_KIND_NAMES[kind_of(transaction)]
    return {"kind": kind} | to_document(transaction)


def transaction_from_document(document: object) -> Transaction:
    """Parse a transaction from its canonical JSON object, or raise `Refused`."""
    fields = dict(_object(document, "transaction"))
    name = fields.pop("kind", None)
    kind = _KINDS.get(name) if isinstance(name, str) else None
    if kind is None:
        raise Refused(RejectReason.MALFORMED, "transaction: unknown kind")
    transaction = TRANSACTION.decode(_packed(kind, fields))
    _same(transaction_to_document(transaction), document)
    return transaction


def from_document(type_: type[T], codec: Codec[T], document: object) -> T:
    """Parse any proof struct from its canonical JSON object, or raise `Refused`."""
    value = codec.decode(_packed(type_, document))
    if isinstance(value, Struct):
        _same(to_document(value), document)
    return value


def _packed(type_: type, document: object) -> bytes:
    """Convert a JSON object to the binary encoding, so that the codec can validate every field."""
    try:
        return msgspec.msgpack.encode(_forms(type_)[1](document))
    except (OverflowError, UnicodeEncodeError) as error:
        raise Refused(RejectReason.MALFORMED, str(error)) from None


def _same(written: Document, document: object) -> None:
    """Raise `Refused(NON_CANONICAL)` unless the re-serialized value equals the input document."""
    ours = msgspec.json.encode(written, order="sorted")
    if ours != msgspec.json.encode(document, order="sorted"):
        raise Refused(RejectReason.NON_CANONICAL, "the document is not in canonical form")


# Converters generated from a struct's fields: (value → JSON, JSON → MessagePack value).

Forms: TypeAlias = tuple[Callable[[Any], Any], Callable[[Any], Any]]


@cache
def _forms(type_: type) -> Forms:
    info = inspect.type_info(type_)
    if not isinstance(info, inspect.StructType):
        raise TypeError(f"{type_} is not a struct")
    fields = {field.name: _field(type_, field) for field in info.fields}
    tag = [] if info.tag is None else [info.tag]

    def write(value: Any) -> Document:
        return {name: form[0](getattr(value, name)) for name, form in fields.items()}

    def read(document: Any) -> list[Any]:
        given = _object(document, type_.__name__)
        if given.keys() != fields.keys():
            odd = ", ".join(sorted(map(str, given.keys() ^ fields.keys())))
            raise Refused(
                RejectReason.MALFORMED, f"{type_.__name__}: missing or unknown fields: {odd}"
            )
        return tag + [form[1](given[name]) for name, form in fields.items()]

    return write, read


def _field(type_: type, field: inspect.Field) -> Forms:
    where = f"{type_.__name__}.{field.name}"
    names = _NAMED.get((type_, field.name))
    if names is not None:
        later = _LATER.get(field.name) if type_ in (Outcome2, Finding2) else None
        return _named(names, where, later)
    if field.name.endswith("_minor") or (type_, field.name) in _DECIMALS:
        return _decimals(field.type, where)
    return _plain(field.type, where)


def _decimals(info: inspect.Type, where: str) -> Forms:
    if isinstance(info, inspect.VarTupleType):
        return (
            lambda values: [str(value) for value in values],
            lambda texts: [_decimal(text, where) for text in _typed(list, texts, where)],
        )
    return str, lambda text: _decimal(text, where)


def _plain(info: inspect.Type, where: str) -> Forms:
    match info:
        case inspect.BytesType():
            return bytes.hex, lambda text: _bytes(text, where)
        case inspect.StructType(cls=cls):
            return _forms(cls)
        case inspect.VarTupleType(item_type=item):
            write, read = _plain(item, where)
            return (
                lambda values: [write(value) for value in values],
                lambda values: [read(value) for value in _typed(list, values, where)],
            )
        case inspect.UnionType(types=(some, inspect.NoneType())):
            write, read = _plain(some, where)
            return (
                lambda value: None if value is None else write(value),
                lambda value: None if value is None else read(value),
            )
        case inspect.BoolType():
            return bool, lambda value: _typed(bool, value, where)
        case inspect.IntType():
            return int, lambda value: _typed(int, value, where)
        case inspect.StrType():
            return str, lambda value: _typed(str, value, where)
        case _:
            raise TypeError(f"{where} has a type that cannot be written as JSON")


def _named(names: Names, where: str, later: int | None) -> Forms:
    """Return a pair of functions that convert an enumerated value to its JSON name and back.

    Values from `later` upwards belong to newer releases and stay numbers.
    """
    numbers = {name: number for number, name in names.items()}

    def write(number: int) -> str | int | None:
        if later is not None and number >= later:
            return number
        if number not in names:
            raise Refused(RejectReason.MALFORMED, f"{where}: unknown value {number}")
        return names[number]

    def read(name: object) -> int:
        if later is not None and type(name) is int and name >= later:
            return name
        if not (name is None or isinstance(name, str)) or name not in numbers:
            raise Refused(RejectReason.MALFORMED, f"{where}: unknown name")
        return numbers[name]

    return write, read


def _object(value: object, where: str) -> Mapping[str, object]:
    return _typed(dict, value, where)


def _typed(type_: type[T], value: object, where: str) -> T:
    if type(value) is not type_:  # exact type check, because bool is a subclass of int
        raise Refused(RejectReason.MALFORMED, f"{where}: expected {type_.__name__}")
    return value


def _bytes(value: object, where: str) -> bytes:
    try:
        return bytes.fromhex(_typed(str, value, where))
    except ValueError:
        raise Refused(RejectReason.MALFORMED, f"{where}: expected a hex string") from None


def _decimal(value: object, where: str) -> int:
    text = _typed(str, value, where)
    if not (text.isascii() and text.isdecimal() and len(text) <= 19):
        raise Refused(RejectReason.MALFORMED, f"{where}: expected a decimal string")
    return int(text)
