"""Exports a case as one folder: the case as JSON and as text, its receipts, and a manifest.

The manifest lists the SHA-256 of every other file, and the access log records the manifest's own
hash. `cases.export_verification` checks the folder offline.
"""

import io
import json
import zipfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from hashlib import sha256
from typing import Any, Final

from msgspec import UNSET, structs, to_builtins

from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.wire.genesis import genesis_hash
from tallystick.services.books.api.serializers import serialize_payment
from tallystick.services.books.compliance.cases.export_verification import (
    CASE_FILE,
    FORMAT,
    MANIFEST_FILE,
    receipt_path,
)
from tallystick.services.books.compliance.cases.serializers import serialize_case_file
from tallystick.services.compliance.cases.queries import load_case_file
from tallystick.services.compliance.cases.store import EventKind
from tallystick.services.compliance.cases.views import (
    OUTCOME_NAMES,
    SOURCE_NAMES,
    AlertView,
    CaseEvent,
    CaseFile,
    HitView,
    LedgerEvent,
    MoneyFlow,
)
from tallystick.services.compliance.holds import load_payments_at
from tallystick.services.database.blocks.receipts import ReceiptBuilder
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.queries.limit_findings import make_amount_formatter
from tallystick.services.database.queries.name_lookup import bank_name
from tallystick.services.database.queries.payee_names import with_payee_names
from tallystick.services.database.queries.receipt_redaction import redact_receipt
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import IndexedPayment
from tallystick.services.database.visibility import Officer
from tallystick.services.sql.batches import batched

RECEIPTS_MAX: Final = 2_500
"""Maximum number of receipts. It covers the holds and outcomes of a full case's alerts."""


@dataclass(frozen=True, slots=True)
class CaseExport:
    """The files of an exported case, by path within its folder."""

    name: str
    files: Mapping[str, bytes]

    @property
    def digest(self) -> bytes:
        """The SHA-256 of the manifest, which identifies the whole folder."""
        return sha256(self.files[MANIFEST_FILE]).digest()

    def to_zip(self) -> bytes:
        """Return a ZIP archive that contains the folder."""
        buffer = io.BytesIO()
        with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
            for path, content in self.files.items():
                archive.writestr(f"{self.name}/{path}", content)
        return buffer.getvalue()


def export_case(snapshot: ReadSnapshot, officer: Officer, number: int, now_ms: int) -> CaseExport:
    """Return the export of one of the bank's cases. The caller must log it before releasing it."""
    snapshot = with_payee_names(snapshot)
    case = load_case_file(snapshot, officer, number)
    positions = case.positions
    payments = _load_payments(snapshot, officer, case, positions[:RECEIPTS_MAX])
    files, proven = {}, []
    builder = ReceiptBuilder(snapshot.connection)
    for _, payment in sorted(payments.items()):
        receipt = redact_receipt(snapshot, officer.viewer, builder.build_receipt(payment.place))
        if receipt is not None:
            files[receipt_path(str(payment.place))] = receipt_to_bytes(receipt)
            proven.append(payment)
    unproven = set(positions).difference(payment.place.position for payment in proven)
    omitted = [str(decode_position(position)) for position in sorted(unproven)]
    bank = bank_name(snapshot, officer.bank)
    document = to_builtins(structs.replace(serialize_case_file(case), as_of=UNSET))
    document |= {"bank": bank, "payments": to_builtins(list(map(serialize_payment, proven)))}
    files[CASE_FILE] = _encode_json(document | {"omitted_receipts": omitted})
    summary_lines = _iter_summary_lines(case, bank, len(proven), len(omitted))
    files["summary.txt"] = "\n".join(map(_quote_line_breaks, summary_lines)).encode() + b"\n"
    files[MANIFEST_FILE] = _encode_json(
        {
            "format": FORMAT,
            "network": genesis_hash(snapshot.genesis).hex(),
            "bank": officer.bank,
            "case": number,
            "exported_at": _format_timestamp(now_ms),
            "exported_by": officer.name,
            "height": snapshot.as_of.height,
            "files": {path: sha256(content).hexdigest() for path, content in sorted(files.items())},
        }
    )
    return CaseExport(f"case-{number}", files)


def _load_payments(
    snapshot: ReadSnapshot, officer: Officer, case: CaseFile, positions: Sequence[int]
) -> dict[int, IndexedPayment]:
    """Return the transactions at these positions, and the alerts' payments as the case has them."""
    payments: dict[int, IndexedPayment] = {}
    for batch in batched(positions):
        payments |= load_payments_at(snapshot, officer.viewer, set(batch))
    cited = (payment for alert in case.alerts for payment in (alert.payment, alert.ended))
    return payments | {payment.place.position: payment for payment in cited if payment}


def _quote_line_breaks(line: str) -> str:
    """Mark the further lines of a user's text, so that they cannot pass for the summary's own."""
    text = line.removeprefix("\n")
    return line.removesuffix(text) + "\n    | ".join(text.splitlines())


def _iter_summary_lines(
    case: CaseFile, bank: str, receipt_count: int, omitted_count: int
) -> Iterator[str]:
    summary = case.summary
    yield f"Case {summary.number} of {bank}"
    yield "Confidential. Do not disclose this case to the customer."
    yield ""
    if summary.name:
        yield f"{'Party:   ' if summary.screened_name else 'Customer:'} {summary.name}"
    for customer in summary.customers:
        if customer.name != summary.name:
            yield f"Customer: {customer.name}, {customer.hub_account}"
    yield f"Status:   {OUTCOME_NAMES[summary.outcome] if summary.outcome else 'Open'}"
    yield f"Owner:    {summary.owner or 'Unassigned'}"
    yield f"Deadline: {_format_timestamp(summary.deadline_ms)}"
    yield from (f"Account:  {account.party.account.hex()}" for account in case.accounts)
    for hit in case.hits:
        yield from _iter_hit_lines(hit)
        for stopped in case.list_stopped_payments(hit):
            amount = make_amount_formatter(stopped.asset)(stopped.amount_minor)
            yield f"    Stopped payment of {amount}: {stopped.status}"
    other_alerts = [alert for alert in case.alerts if alert.hit_state is None]
    if other_alerts:
        yield "\nAlerts"
    for alert in other_alerts:
        yield f"  {_format_timestamp(alert.raised_ms)}  {SOURCE_NAMES[alert.source]}: {alert.title}"
        yield from _iter_alert_details(alert)
        yield from _iter_payment_lines(alert)
    for customer, flow in case.customer_flows:
        yield from _iter_flow_lines(customer.name, flow)
    yield from _iter_history_lines(case)
    yield f"\nReceipts: {receipt_count:,}"
    if omitted_count:
        yield f"Not included: {omitted_count:,} receipts, listed in case.json as omitted_receipts."
    yield "To verify this folder: tallystick cases verify FOLDER --genesis genesis.json"


def _iter_flow_lines(customer: str, flow: MoneyFlow) -> Iterator[str]:
    period = f"{_format_timestamp(flow.from_ms)} to {_format_timestamp(flow.to_ms)}"
    yield f"\nMoney flow of {customer or 'the customer'}, {period}"
    for asset_flow in flow.assets:
        for label, side in ("Received", asset_flow.received), ("Sent", asset_flow.sent):
            total = make_amount_formatter(asset_flow.asset)(sum(row.total_minor for row in side))
            yield f"  {label} {total}, payments: {sum(row.payments for row in side):,}"
    if flow.is_partial:
        yield f"  Only the newest {len(flow.positions):,} payments are included."


def _iter_history_lines(case: CaseFile) -> Iterator[str]:
    yield "\nHistory"
    for event in case.timeline:
        heading = f"  {_format_timestamp(event.time_ms)}  {case.name_event(event)}"
        if isinstance(event, LedgerEvent):
            format_minor = make_amount_formatter(event.asset)
            amount = f" {format_minor(event.amount_minor)}" if event.asset else ""
            names = " and ".join(signer.name or signer.account.hex() for signer in event.signers)
            yield f"{heading}:{amount} at ledger position {event.place}, signed by {names}"
            continue
        author = "" if event.author is None else f" by {event.author}"
        yield f"{heading}{author}{_format_event_value(event)}"
        yield from (f"    | {line}" for line in event.text.splitlines())


def _iter_hit_lines(hit: HitView) -> Iterator[str]:
    state = hit.status.lower() if hit.freeze_order else hit.state
    yield f"\n{hit.title} {hit.id}: {state}, found {_format_timestamp(hit.found_ms)}"
    if order := hit.freeze_order:
        yield f"    Ordered{f' by {order.author}' if order.author else ''}: {order.reason}"
    for version in hit.lists:
        published = f", published {version.published}" if version.published else ""
        yield (
            f"    List: {version.name}, version {version.version}{published}, "
            f"digest {version.digest.hex()}"
        )
    yield from _iter_alert_details(hit.alerts[0])
    for alert in hit.alerts:
        yield from _iter_payment_lines(alert)


def _iter_alert_details(alert: AlertView) -> Iterator[str]:
    if name := alert.details.screened_name:
        yield f"    Screened name: {name}"
    yield from (f"    {label}: {value}" for label, value in alert.details.facts)
    yield from (f"    - {reason}" for reason in alert.details.reasons)


def _iter_payment_lines(alert: AlertView) -> Iterator[str]:
    if (payment := alert.payment) and payment.asset and payment.asked_minor is not None:
        amount = make_amount_formatter(payment.asset)(payment.asked_minor)
        note = " (as instructed; the receipt proves its rejection)" if payment.is_marker else ""
        yield f"    Payment of {amount}{note}: {receipt_path(str(payment.place))}"


def _format_event_value(event: CaseEvent) -> str:
    match event.kind:
        case EventKind.DECIDED:
            return f": {OUTCOME_NAMES[event.value]}"
        case EventKind.ASSIGNED:
            return f": {event.value or 'Unassigned'}"
        case EventKind.DEADLINE:
            return f": {_format_timestamp(int(event.value))}"
        case _:
            return ""


def _format_timestamp(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _encode_json(document: Mapping[str, Any]) -> bytes:
    return json.dumps(document, indent=2, ensure_ascii=False).encode() + b"\n"
