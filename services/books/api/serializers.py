"""Serializes query results to JSON, so that a payment looks the same in histories, streams and
webhooks.

Access control happens earlier: the `queries` package has already cleared any field that the viewer
may not see.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from tallystick.network.proofs import receipts
from tallystick.network.proofs.aml_findings import DECISIONS
from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.network.wire.transactions.codec import ALL_KIND_NAMES
from tallystick.services.books.api import schemas
from tallystick.services.books.database import view_models
from tallystick.services.books.database.cursor import Place
from tallystick.services.books.database.unknown_entries import STATUS_NAMES
from tallystick.services.books.index.projection.decoded_transactions import INSTRUCTION
from tallystick.services.books.queries.entry_advice import advice_for_entry
from tallystick.services.books.queries.limit_findings import finding_document
from tallystick.services.books.queries.message_details import message_asset
from tallystick.services.books.queries.turnover import Turnover


def json_text(document: Mapping[str, Any]) -> str:
    """Serialize a document to the same JSON as the models in `schemas` would, about ten times
    faster.
    """
    return msgspec.json.encode(document).decode()


def event_document(line: view_models.Line) -> dict[str, Any]:
    """Serialize a history entry for streams, webhooks and histories, with the fields and order of
    `schemas.Line`.
    """
    document = _outcome_fields(line) | {
        "account": line.account.hex(),
        "other": party_document(line.other),
        "asset": line.asset.code,
        "exponent": line.asset.exponent,
        "moved_minor": str(line.moved_minor),
        "balance_minor": str(line.balance_minor),
        "amount_minor": str(line.asked_minor),
    }
    if line.detail is None:
        return document
    document |= line.detail.fields(line.moved_minor, line.paid_minor)
    return document | {"cursor": str(line.cursor)} if line.shares_place else document


def payment_document(payment: view_models.KnownPayment) -> dict[str, Any]:
    """Serialize a payment with the fields and order of `schemas.Payment`."""
    asset, amount = payment.asset, payment.asked_minor
    document = _outcome_fields(payment) | {
        "kind": ALL_KIND_NAMES.get(payment.kind, "unknown").lower(),
        "payer": party_document(payment.payer),
        "payee": party_document(payment.payee),
        "asset": None if asset is None else asset.code,
        "exponent": None if asset is None else asset.exponent,
        "amount_minor": None if amount is None else str(amount),
    }
    return document | {"leg": payment.leg} if payment.kind == INSTRUCTION else document


def gateway_fields(payment: view_models.KnownPayment) -> dict[str, Any]:
    """Return the fields that `schemas.FoundPayment` adds. They never include the parties' names."""
    fields: dict[str, Any] = {}
    if (parsed := parse_uetr_id(payment.id)) is not None:
        fields["uetr"] = parsed.uetr
    if payment.gateway_reason is not None:
        fields["gateway_reason"] = payment.gateway_reason
    if (message := payment.message) is not None:
        fields["message"] = {
            "name": message.name,
            "message_id": message.message_id,
            "end_to_end_id": message.end_to_end_id,
            "reference": message.reference,
            "asset": message.asset,
            "exponent": message_asset(message).exponent,
            "amount_minor": str(message.amount_minor),
        }
    return fields


def legs_field(legs: Sequence[view_models.KnownPayment]) -> dict[str, Any]:
    """Return the field `legs` for the legs of an instruction, and no field for any other kind."""
    is_instruction = bool(legs) and legs[0].kind == INSTRUCTION
    return {"legs": list(map(payment_document, legs))} if is_instruction else {}


def case_document(case: view_models.Case) -> dict[str, Any]:
    """Serialize a current or past held payment with the fields of `schemas.Case`."""
    usual = case.usual
    return {
        "payment": payment_document(case.payment),
        "digest": case.digest.hex(),
        "until_ms": case.until_ms,
        "ended": None if case.ended is None else payment_document(case.ended),
        "decisions": [
            {
                "place": str(decision.place),
                "time_ms": decision.time_ms,
                "officer": party_document(decision.officer),
            }
            for decision in case.decisions
        ],
        "usual": None
        if usual is None
        else {
            "payments": usual.payments,
            "days": usual.days,
            "largest_minor": str(usual.largest_minor),
            "typical_minor": str(usual.typical_minor),
            "to_this_payee": usual.to_this_payee,
        },
        "since_held": None
        if case.since_held is None
        else list(map(_activity_document, case.since_held)),
        **legs_field(case.legs),
    }


def _activity_document(activity: view_models.PayerActivity) -> dict[str, Any]:
    return {
        "asset": activity.asset.code,
        "exponent": activity.asset.exponent,
        "payments": activity.payments,
        "total_minor": str(activity.total_minor),
        "to_this_payee": activity.to_this_payee,
        "to_this_payee_minor": str(activity.to_this_payee_minor),
        "is_partial": activity.is_partial,
        "held": activity.held,
        "held_minor": str(activity.held_minor),
    }


def _outcome_fields(entry: view_models.Line | view_models.KnownPayment) -> dict[str, Any]:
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
        "findings": [
            *map(_aml_finding_document, entry.findings),
            *map(finding_document, entry.limit_findings),
        ],
        **({"is_marker": True} if entry.is_marker else {}),
    }


def _format_advice(entry: view_models.Line | view_models.KnownPayment) -> str | None:
    if entry.status is receipts.Status.SETTLED:
        return None
    advice = advice_for_entry(entry)
    return f"{advice.title}. {advice.do}"


def _aml_finding_document(finding: receipts.Finding) -> dict[str, Any]:
    return {
        "rule": f"R{finding.rule:02}",
        "version": finding.version,
        "decision": DECISIONS[finding.outcome],
        "observed_minor": str(finding.observed_minor),
        "threshold_minor": str(finding.threshold_minor),
        "headroom_minor": str(finding.headroom_minor),
    }


def party_document(party: view_models.Party | None) -> dict[str, Any] | None:
    """Serialize an account with the fields of `schemas.Party`."""
    if party is None:
        return None
    return {
        "account": party.account.hex(),
        "participant": party.participant,
        "bank": party.bank,
    }


def serialize_as_of(as_of: view_models.AsOf) -> schemas.AsOf:
    return schemas.AsOf.model_construct(height=as_of.height, time_ms=as_of.time_ms)


def format_position(position: Place | None) -> str | None:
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
