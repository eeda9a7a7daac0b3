"""Exports a case as one folder: the case as JSON and as text, its receipts, and a manifest.

The manifest lists the SHA-256 of every other file, and the access log records the manifest's own
hash. `cases.export_verification` checks the folder offline.
"""

import io
import json
import zipfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from hashlib import sha256
from typing import Any, Final

from sqlalchemy import select

from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.wire.genesis import genesis_hash
from tallystick.network.wire.transactions import Seize
from tallystick.network.wire.transactions.codec import NUMBER_OF
from tallystick.services.books.api.case_documents import case_file_document
from tallystick.services.books.api.serializers import payment_document
from tallystick.services.books.block_store.receipts import ReceiptBuilder
from tallystick.services.books.case_views import (
    EVENT_NAMES,
    OUTCOME_NAMES,
    SOURCE_NAMES,
    CaseEvent,
    CaseFile,
)
from tallystick.services.books.cases.export_verification import (
    CASE_FILE,
    FORMAT,
    MANIFEST_FILE,
    receipt_file,
)
from tallystick.services.books.officer import Officer
from tallystick.services.books.queries.cases import case_file
from tallystick.services.books.queries.holds import payments_at
from tallystick.services.books.queries.name_lookup import bank_name
from tallystick.services.books.queries.rejection_advice import money
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.receipt_redaction import redacted
from tallystick.services.books.store.cases import EventKind

FLOW_RECEIPTS_MAX: Final = 500
"""Maximum number of receipts for the money flow, in addition to those of the alerts."""


@dataclass(frozen=True, slots=True)
class CaseExport:
    """The files of an exported case, by path within its folder."""

    name: str
    files: Mapping[str, bytes]

    @property
    def digest(self) -> bytes:
        """The SHA-256 of the manifest, which identifies the whole folder."""
        return sha256(self.files[MANIFEST_FILE]).digest()

    def as_zip(self) -> bytes:
        """Return a ZIP archive that contains the folder."""
        buffer = io.BytesIO()
        with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
            for path, content in self.files.items():
                archive.writestr(f"{self.name}/{path}", content)
        return buffer.getvalue()


def export_case(look: ReadSnapshot, officer: Officer, number: int, now_ms: int) -> CaseExport:
    """Return the export of one of the bank's cases. The caller must log it before releasing it."""
    case = case_file(look, officer, number)
    payments = dict(payments_at(look, officer.viewer, set(case.flow.positions[:FLOW_RECEIPTS_MAX])))
    for alert in case.alerts:
        payments |= {of.place.position: of for of in (alert.payment, alert.ended) if of}
    payments |= payments_at(look, officer.viewer, _seizures(look, case))
    files, listed, builder = {}, [], ReceiptBuilder(look.connection)
    for _, payment in sorted(payments.items()):
        if (receipt := redacted(look, officer.viewer, builder.at(payment.place))) is not None:
            files[receipt_file(str(payment.place))] = receipt_to_bytes(receipt)
            listed.append(payment_document(payment))
    bank = bank_name(look, officer.bank)
    files[CASE_FILE] = _json(case_file_document(case) | {"bank": bank, "payments": listed})
    omitted = len(set(case.flow.positions) - payments.keys())
    files["summary.txt"] = "\n".join(_summary(case, bank, len(listed), omitted)).encode() + b"\n"
    files[MANIFEST_FILE] = _json(
        {
            "format": FORMAT,
            "network": genesis_hash(look.genesis).hex(),
            "bank": officer.bank,
            "case": number,
            "exported_at": _moment(now_ms),
            "exported_by": officer.name,
            "height": look.as_of.height,
            "files": {path: sha256(content).hexdigest() for path, content in sorted(files.items())},
        }
    )
    return CaseExport(f"case-{number}", files)


def _seizures(look: ReadSnapshot, case: CaseFile) -> set[int]:
    """Return the positions of the seizures from the customer's accounts, even after closing."""
    changes, accounts = (
        look.tables.controls.restrictions.c,
        [it.party.account for it in case.accounts],
    )
    seized = changes.subject.in_(accounts), changes.kind == NUMBER_OF[Seize]
    newest = select(changes.position).where(*seized).order_by(changes.position.desc())
    return set(look.connection.scalars(newest.limit(FLOW_RECEIPTS_MAX)))


def _summary(case: CaseFile, bank: str, receipts: int, omitted: int) -> Iterator[str]:
    """Yield the lines of the human-readable summary."""
    summary = case.summary
    yield f"Case {summary.number} of {bank}"
    yield "Confidential. Do not disclose this case to the customer."
    yield ""
    yield f"Status:   {OUTCOME_NAMES[summary.outcome] if summary.outcome else 'Open'}"
    yield f"Owner:    {summary.owner or 'Unassigned'}"
    yield f"Deadline: {_moment(summary.deadline_ms)}"
    yield from (f"Account:  {each.party.account.hex()}" for each in case.accounts)
    yield "\nAlerts"
    for alert in case.alerts:
        yield f"  {_moment(alert.raised_ms)}  {SOURCE_NAMES[alert.source]}: {alert.title}"
        if name := alert.details.screened_name:
            yield f"    Screened name: {name}"
        yield from (f"    {label}: {value}" for label, value in alert.details.facts)
        if (of := alert.payment) and of.asset and of.asked_minor is not None:
            amount = f"{money(of.asked_minor, of.asset.exponent)} {of.asset.code}"
            yield f"    Payment of {amount}: {receipt_file(str(of.place))}"
        yield from (f"    - {reason}" for reason in alert.details.reasons)
    yield "\nHistory"
    for event in case.history:
        author = "" if event.author is None else f" by {event.author}"
        yield f"  {_moment(event.time_ms)}  {EVENT_NAMES[event.kind]}{author}{_value(event)}"
        yield from (f"    | {line}" for line in event.text.splitlines())
    yield f"\nReceipts: {receipts:,}"
    if omitted or case.flow.is_partial:
        yield "The receipts of the money flow's older payments are not included."
    yield "To verify this folder: tallystick cases verify FOLDER --genesis genesis.json"


def _value(event: CaseEvent) -> str:
    match event.kind:
        case EventKind.DECIDED:
            return f": {OUTCOME_NAMES[event.value]}"
        case EventKind.ASSIGNED:
            return f": {event.value or 'Unassigned'}"
        case EventKind.DEADLINE:
            return f": {_moment(int(event.value))}"
        case _:
            return ""


def _moment(ms: int) -> str:
    return datetime.fromtimestamp(ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _json(document: Mapping[str, Any]) -> bytes:
    return json.dumps(document, indent=2, ensure_ascii=False).encode() + b"\n"
