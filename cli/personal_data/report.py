"""Formats the data stored about a person as text or as a JSON document."""

from collections.abc import Sequence
from datetime import UTC, date, datetime
from typing import Any, Final

from tallystick.network.proofs.payment_details import uetr_of
from tallystick.services.books.erasure import SubjectData
from tallystick.services.books.queries.rejection_advice import money
from tallystick.services.books.view_models import Line
from tallystick.services.personal_data.retention import kept_until

NOT_ERASABLE: Final = (
    "payments on the ledger: amounts between account numbers, without names",
    "files that users saved: statements, exports, printed pages",
    (
        "files in the gateway's directories that the bank's system has not collected: in, out, "
        "received, booked"
    ),
    "data already sent to other banks, the person's own devices and webhook receivers",
    "copies of the key database made before the erasure: delete them (docs/guides/data-subject-requests.md says when)",
)
"""The data that an erasure cannot reach."""
SHOWN_MAX: Final = 20


def document_of(known: SubjectData, keep_years: int, today: date) -> dict[str, Any]:
    """Return all data about a person as a JSON document, for programs and for export to the
    person.
    """
    last_ms = known.last_ms()
    return {
        "marks": list(known.subject.marks),
        "accounts": [
            {
                "account": each.account.hex(),
                "balances": {
                    held.asset.code: money(held.balance_minor, held.asset.exponent)
                    for held in each.balances
                },
                "last_payment": None if each.last is None else moment(each.last.time_ms),
            }
            for each in known.accounts
        ],
        "records": {
            kind: [{"when": moment(record.when_ms), **record.says} for record in records]
            for kind, records in known.records.items()
        },
        "legal_hold": None if known.hold is None else known.hold[0],
        "kept_until": None if last_ms is None else str(kept_until(last_ms, keep_years)),
        "may_be_erased": not known.obstacles(keep_years, today),
        "why_not": known.obstacles(keep_years, today),
        "not_reached": list(NOT_ERASABLE),
    }


def lines_of(known: SubjectData, keep_years: int, today: date) -> list[str]:
    """Return the data about a person as lines of text, showing the newest records of each kind."""
    lines = ["found by:", *(f"  {mark.replace(':', ' ', 1)}" for mark in known.subject.marks)]
    for each in known.accounts:
        held = ", ".join(
            f"{money(balance.balance_minor, balance.asset.exponent)} {balance.asset.code}"
            for balance in each.balances
        )
        last = "no payments" if each.last is None else f"last payment {moment(each.last.time_ms)}"
        lines.append(f"account {each.account.hex()}: {held or 'nothing'}, {last}")
    for kind, records in known.records.items():
        if records:
            lines.append(f"{kind}: {len(records):,}")
        for record in records[-SHOWN_MAX:]:
            said = ", ".join(f"{name} {text}" for name, text in record.says.items())
            lines.append(f"  {moment(record.when_ms)[:10]}  {said}")
    why_not = known.obstacles(keep_years, today)
    lines += [f"may not be erased: {each}" for each in why_not] or ["may be erased"]
    return lines


def payment_document(line: Line) -> dict[str, Any]:
    """Return one payment as a JSON document for a personal data export."""
    return {
        "when": moment(line.time_ms),
        "other": None if line.other is None else line.other.account.hex(),
        "moved": money(line.moved_minor, line.asset.exponent),
        "asset": line.asset.code,
        "status": line.status.name.lower(),
        "id": uetr_of(line.id) or line.id.hex(),
        "place": str(line.place),
    }


def ambiguous_person_message(found: Sequence[Sequence[str]], text: str) -> str:
    """Return the error message for a search that matches several people."""
    each = "\n".join(f"  {', '.join(marks)}" for marks in found[:SHOWN_MAX])
    return (
        f"{len(found)} people match {text!r}. Specify one by IBAN or account, or exactly as listed "
        f"here if they have only a name:\n{each}"
    )


def moment(ms: int) -> str:
    return datetime.fromtimestamp(ms / 1000, UTC).isoformat(timespec="seconds")
