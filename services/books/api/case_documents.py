"""Serializes cases to JSON for the API and for exports. `case_schemas` describes the fields."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from tallystick.services.books.api.serializers import payment_document
from tallystick.services.books.case_views import (
    AlertView,
    CaseEvent,
    CaseFile,
    CaseSummary,
    Counterparty,
)


def summary_document(case: CaseSummary) -> dict[str, Any]:
    """Serialize the current state of a case."""
    return {
        "number": case.number,
        "account": None if case.customer is None else case.customer.account.hex(),
        "opened_ms": case.opened_ms,
        "version": case.version,
        "owner": case.owner,
        "deadline_ms": case.deadline_ms,
        "outcome": case.outcome,
        "closed_ms": case.closed_ms,
        "counts": [asdict(each) for each in case.counts],
    }


def case_file_document(case: CaseFile) -> dict[str, Any]:
    """Serialize a case in full."""
    flow = case.flow
    return summary_document(case.summary) | {
        "accounts": [each.party.account.hex() for each in case.accounts],
        "alerts": [_alert(each) for each in case.alerts],
        "other_cases": [summary_document(each) for each in case.other_cases],
        "history": [_event(each) for each in case.history],
        "flow": {
            "from_ms": flow.from_ms,
            "to_ms": flow.to_ms,
            "is_partial": flow.is_partial,
            "assets": [
                {
                    "asset": each.asset.code,
                    "exponent": each.asset.exponent,
                    "received": _counterparties(each.received),
                    "sent": _counterparties(each.sent),
                    "internal_minor": str(each.internal_minor),
                }
                for each in flow.assets
            ],
        },
    }


def _alert(alert: AlertView) -> dict[str, Any]:
    details = alert.details
    return {
        "id": alert.id,
        "source": alert.source,
        "title": alert.title,
        "raised_ms": alert.raised_ms,
        "account": None if alert.account is None else alert.account.hex(),
        "side": alert.side,
        "reasons": list(details.reasons),
        "facts": [{"label": label, "value": value} for label, value in details.facts],
        "screened_name": details.screened_name or None,
        "hit": details.hit or None,
        "hit_state": alert.hit_state,
        "payment": None if alert.payment is None else payment_document(alert.payment),
        "ended": None if alert.ended is None else payment_document(alert.ended),
    }


def _event(event: CaseEvent) -> dict[str, Any]:
    return {name: value for name, value in asdict(event).items() if name != "case_number"}


def _counterparties(counterparties: Sequence[Counterparty]) -> list[dict[str, Any]]:
    return [
        {
            "account": None if each.party is None else each.party.account.hex(),
            "accounts": each.accounts,
            "total_minor": str(each.total_minor),
            "payments": each.payments,
            "has_alert": each.has_alert,
        }
        for each in counterparties
    ]
