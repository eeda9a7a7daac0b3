"""Serializes query results to JSON, so that a payment looks the same in histories, streams and
webhooks.

Access control happens earlier: the `queries` package has already cleared any field that the viewer
may not see.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from inspect import isclass
from types import UnionType
from typing import Any, Final, TypeVar, Union, get_args, get_origin

import msgspec
from msgspec import UNSET, Struct, UnsetType, structs

from tallystick.network.proofs import history_entries, receipts
from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.network.wire.transactions.codec import ALL_KIND_NAMES
from tallystick.services.books.api import documents, schemas
from tallystick.services.database import view_models
from tallystick.services.database.blocks.decoded_transactions import INSTRUCTION
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.entry_advice import advice_for_entry
from tallystick.services.database.queries.limit_findings import serialize_findings
from tallystick.services.database.queries.message_details import message_asset
from tallystick.services.database.queries.statements import Turnover
from tallystick.services.database.unknown_entries import STATUS_NAMES

D = TypeVar("D", bound=Struct)

_get_fields: Final = cache(structs.fields)


def build_document(document_type: type[D], view: Any, /, **values: Any) -> D:
    """Create a response from `values` and, for its other fields, the attributes of a query result.

    Only the fields that `document_type` declares are read, and `exponent` is that of `view.asset`.
    Ids, positions, amounts, assets, parties, payments and nested results get their JSON form.
    """
    for field in _get_fields(document_type):
        if field.name in values:
            value = values[field.name]
        elif field.name == "exponent":
            value = None if view.asset is None else view.asset.exponent
        else:
            value = getattr(view, field.name)
        values[field.name] = _convert_value(value, field.type)
    return document_type(**values)


def _convert_value(value: Any, field_type: Any) -> Any:
    match value:
        case None | UnsetType():
            return value
        case bytes():
            return value.hex()
        case LedgerPosition():
            return str(value)
        case view_models.Asset():
            return value.code
        case view_models.Party():
            return serialize_party(value)
        case view_models.IndexedPayment():
            return serialize_payment(value)
    if get_origin(field_type) in (Union, UnionType):  # an optional field
        field_type = get_args(field_type)[0]
    if get_origin(field_type) is list:
        return [_convert_value(item, get_args(field_type)[0]) for item in value]
    if isclass(field_type) and issubclass(field_type, Struct) and type(value) is not field_type:
        return build_document(field_type, value)
    return str(value) if field_type == history_entries.Minor else value


def encode_compact_json(document: Struct | Mapping[str, Any]) -> str:
    return msgspec.json.encode(document).decode()


def serialize_history_entry(line: view_models.Line) -> history_entries.Line:
    """Serialize a history entry for streams, webhooks and histories."""
    document = history_entries.Line(
        **_outcome_fields(line),
        account=line.account.hex(),
        other=serialize_optional_party(line.other),
        asset=line.asset.code,
        exponent=line.asset.exponent,
        moved_minor=str(line.moved_minor),
        balance_minor=str(line.balance_minor),
        amount_minor=str(line.asked_minor),
    )
    if line.detail is None:
        return document
    return structs.replace(
        document,
        **line.detail.fields(line.moved_minor, line.paid_minor),
        cursor=str(line.cursor) if line.shares_place else UNSET,
    )


def serialize_payment(payment: view_models.IndexedPayment) -> documents.Payment:
    """Serialize a transaction of any kind, or one leg of an instruction."""
    asset, amount = payment.asset, payment.asked_minor
    return documents.Payment(
        **_outcome_fields(payment),
        kind=ALL_KIND_NAMES.get(payment.kind, "unknown").lower(),
        payer=serialize_party(payment.payer),
        payee=serialize_optional_party(payment.payee),
        asset=None if asset is None else asset.code,
        exponent=None if asset is None else asset.exponent,
        amount_minor=None if amount is None else str(amount),
        leg=payment.leg if payment.kind == INSTRUCTION else UNSET,
    )


def serialize_payment_with_message(payment: view_models.IndexedPayment) -> documents.FoundPayment:
    """Serialize a payment with what the gateway knows about it, except for the parties' names."""
    uetr_id = parse_uetr_id(payment.id)
    message: documents.PaymentMessage | UnsetType = UNSET
    if payment.message is not None:
        exponent = message_asset(payment.message).exponent
        message = build_document(documents.PaymentMessage, payment.message, exponent=exponent)
    return documents.FoundPayment(
        **structs.asdict(serialize_payment(payment)),
        uetr=UNSET if uetr_id is None else uetr_id.uetr,
        gateway_reason=payment.gateway_reason or UNSET,
        message=message,
    )


def serialize_legs(
    legs: Sequence[view_models.IndexedPayment],
) -> list[documents.Payment] | UnsetType:
    """Serialize the legs of an instruction. Return `UNSET` for any other kind."""
    is_instruction = bool(legs) and legs[0].kind == INSTRUCTION
    return list(map(serialize_payment, legs)) if is_instruction else UNSET


def serialize_held_payment(case: view_models.Case) -> documents.Case:
    """Serialize a current or past held payment."""
    return build_document(documents.Case, case, legs=serialize_legs(case.legs))


def _outcome_fields(entry: view_models.Line | view_models.IndexedPayment) -> dict[str, Any]:
    return {
        "place": str(entry.place),
        "time_ms": entry.time_ms,
        "status": STATUS_NAMES[entry.status],
        "reason": None if entry.reason is None else entry.reason.code,
        "advice": _format_advice(entry),
        "id": entry.id.hex(),
        "reference": entry.reference,
        "request": None if entry.request is None else entry.request.hex(),
        "refunds": format_position(entry.refunds),
        "findings": serialize_findings(entry.findings, entry.limit_findings),
        "is_marker": entry.is_marker or UNSET,
        "customer": entry.customer.hex() if entry.customer else UNSET,
    }


def _format_advice(entry: view_models.Line | view_models.IndexedPayment) -> str | None:
    if entry.status is receipts.Status.SETTLED:
        return None
    advice = advice_for_entry(entry)
    return f"{advice.title}. {advice.do}"


def serialize_party(party: view_models.Party) -> history_entries.Party:
    """Serialize an account with its bank, and without its name in the payee directory."""
    return history_entries.Party(party.account.hex(), party.participant, party.bank)


def serialize_optional_party(party: view_models.Party | None) -> history_entries.Party | None:
    """Serialize an account that may be missing."""
    return None if party is None else serialize_party(party)


def serialize_party_model(party: view_models.Party) -> schemas.Party:
    """Serialize an account as a field of a pydantic model."""
    return schemas.Party.model_validate(structs.asdict(serialize_party(party)))


def serialize_as_of(as_of: view_models.AsOf) -> schemas.AsOf:
    return schemas.AsOf.model_construct(height=as_of.height, time_ms=as_of.time_ms)


def format_position(position: LedgerPosition | None) -> str | None:
    return None if position is None else str(position)


def serialize_balances(balances: Iterable[view_models.Balance]) -> list[schemas.Balance]:
    return [
        schemas.Balance.model_construct(
            asset=balance.asset.code,
            exponent=balance.asset.exponent,
            balance_minor=str(balance.balance_minor),
            since=format_position(balance.since),
            reserved_minor=str(balance.reserved_minor) if balance.reserved_minor else None,
        )
        for balance in balances
    ]


def serialize_statement_totals(totals: view_models.Totals, turnover: Turnover) -> schemas.Totals:
    """Serialize one asset's balances and the payments that settled between them."""
    reserved_minor = turnover.newly_reserved_minor
    return schemas.Totals.model_construct(
        asset=totals.asset.code,
        exponent=totals.asset.exponent,
        opening_minor=str(totals.opening_minor),
        in_minor=str(turnover.received_minor),
        out_minor=str(turnover.paid_minor),
        closing_minor=str(totals.closing_minor),
        payments=totals.payments,
        lowest_minor=str(totals.lowest_minor),
        lowest_at=format_position(totals.lowest_at),
        reserved_change_minor=str(reserved_minor) if reserved_minor else None,
    )
