"""Derives the rows that one executed block contributes to an export."""

from collections.abc import Iterator, Mapping
from functools import cache
from typing import Final

import msgspec

from tallystick.contracts.aml.measures import RESTRICTION_RULE, row_rule
from tallystick.contracts.aml.rules.fraud_score import R28
from tallystick.contracts.aml.rules.per_payment import R01, R02
from tallystick.contracts.aml.rules.rolling_total import R04
from tallystick.contracts.protocol_levels import LEVEL_KEY, level_in
from tallystick.contracts.queue_book import QueueBook
from tallystick.network.proofs.aml_findings import DAY_S, DECISIONS, SHOWN_FINDINGS
from tallystick.network.proofs.incoming_findings import INCOMING_BATCH
from tallystick.network.proofs.payment_events import PaymentKind, decode_payment_event
from tallystick.network.proofs.postings import postings_of
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import OUTCOME, Cause, Status
from tallystick.network.wire.blocks import HEADER, RESULT
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.json_codec import to_readable
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import (
    Envelope,
    Instruction,
    Payment,
    Transaction,
    Transfer,
)
from tallystick.network.wire.transactions.codec import ALL_KIND_NAMES
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.network.wire.transactions.queues import date_of
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.speculative_state import Layer
from tallystick.node.maintenance.export import tables
from tallystick.node.maintenance.export.tables import DAY_MS, EPOCH, Row, Table

CERTIFICATE: Final = Codec(Certificate, bytes_max=8_192)

_KINDS: Final = {number: name.lower() for number, name in ALL_KIND_NAMES.items()}
_STATUSES: Final = {each.value: each.name.lower() for each in Status}
_CAUSES: Final = {each.value: each.name.lower() for each in Cause}
_REASONS: Final = {number: each.code for number, each in BY_NUMBER.items() if number}
_NOT_DETAILS: Final = {*Envelope.__struct_fields__, "witnesses"}
_FIXED_MEASURES: Final = {
    R01: "sent_amount",
    R02: "reviewable_amount",
    R04: "sent_amount",
    R28: "fraud_score",
}


@cache
def describe_rule(rule: int) -> tuple[str, str, bool]:
    """Return the source and the measure of a rule number, and whether it counts per customer."""
    if rule == RESTRICTION_RULE:
        return "restriction", "restriction", False
    row = row_rule(rule)
    if row is None:
        return "network", _FIXED_MEASURES[rule], False
    return row.source.name.lower(), row.measure.name, row.per_customer


def fixed_window_s(rule: int) -> int:
    """Return the look-back period of a rule that is not a limit row."""
    return DAY_S if rule == R04 else 0


def block_rows(
    ledger: Ledger, banks: Mapping[int, str], layer: Layer, certificate: Certificate | None
) -> list[tuple[Table, list[Row]]]:
    """Return the rows of a block that is executed on `ledger` but not yet applied.

    `certificate` is the block's own, or None if only a later block is certified.
    """
    header, result, block = layer.header, layer.result, _Block(ledger, banks, layer)
    summary = (
        *(header.height, header.time_ms, layer.link.hex(), header.epoch, header.proposer),
        *(len(layer.bodies), result.state_root.hex(), HEADER.encode(header), RESULT.encode(result)),
        None if certificate is None else CERTIFICATE.encode(certificate),
    )
    payments, entries = block.movements()
    return [
        (tables.BLOCKS, [summary]),
        (tables.TRANSACTIONS, list(block.transactions())),
        (tables.PAYMENTS, payments),
        (tables.ENTRIES, entries),
        (tables.FINDINGS, [*block.payer_findings(), *block.payee_findings()]),
    ]


class _Block:
    """An executed block, with the lookups that its rows share."""

    def __init__(self, ledger: Ledger, banks: Mapping[int, str], layer: Layer) -> None:
        self._ledger, self._layer, self._state = ledger, layer, ledger.state_at(layer.link)
        self._height, self._time_ms = layer.header.height, layer.header.time_ms
        self._outcomes = [OUTCOME.decode_own(each) for each in layer.changes.outcomes]
        self._parties: dict[bytes | None, tuple[str | None, str | None]] = {None: (None, None)}
        self._dates: dict[str, int] = {}
        self._banks = banks

    def _party(self, name: bytes | None) -> tuple[str | None, str | None]:
        """Return an account in hex and its bank. The bank is None if the account does not exist."""
        if name is not None and name not in self._parties:
            account = self._state.account(name)
            bank = None if account is None else self._banks[account.participant]
            self._parties[name] = name.hex(), bank
        return self._parties[name]

    def _business_date(self, asset: str) -> int:
        """Return the asset's business date as of the parent block, or else the UTC date."""
        if asset not in self._dates:
            state, parent_ms = self._ledger.state, self._ledger.time_ms
            queues = QueueBook(state.record, parent_ms)
            day = queues.calendar(asset).day_at(parent_ms)
            if level_in(state.record(LEVEL_KEY)).binding_business_day and queues.is_closing(asset):
                day = queues.calendar(asset).last_closed_day(parent_ms)
            utc = self._time_ms // DAY_MS
            self._dates[asset] = utc if day is None else (date_of(day.date) - EPOCH).days
        return self._dates[asset]

    def transactions(self) -> Iterator[Row]:
        for body, outcome in zip(self._layer.bodies, self._outcomes, strict=False):
            yield (
                *(self._height, outcome.index, self._time_ms, outcome.digest.hex()),
                *(_KINDS[outcome.kind], *self._party(outcome.account), outcome.id.hex()),
                *(_STATUSES[outcome.status], _REASONS.get(outcome.reason)),
                *(_details(body.transaction), body.raw),
            )

    def movements(self) -> tuple[list[Row], list[Row]]:
        """Return the rows of `payments` and of `entries`."""
        layer, height, party = self._layer, self._height, self._party
        about: list[Transaction] = [each.transaction for each in layer.bodies]
        about += [each.transaction for each in layer.changes.ended]
        payments: list[Row] = []
        entries: list[Row] = []
        netting_step = None
        for transaction, outcome in zip(about, self._outcomes, strict=True):
            step = index = outcome.index
            event = decode_payment_event(transaction, outcome)
            queued, digest = event.was_queued, outcome.digest.hex()
            has_payer = event.kind is not PaymentKind.ISSUANCE
            if queued and outcome.status == Status.SETTLED:
                step = netting_step = index if netting_step is None else netting_step
            result = (
                *(_STATUSES[outcome.status], _REASONS.get(outcome.reason), _CAUSES[outcome.cause]),
                *(queued, *_terms(transaction)),
            )
            payments += [
                (
                    height, index, leg.number, step, self._time_ms, self._business_date(leg.asset),
                    digest, _KINDS[outcome.kind], *party(leg.payer if has_payer else None),
                    *party(leg.payee), leg.asset, leg.signed_minor, leg.moved_minor, *result,
                )
                for leg in event.legs
            ]  # fmt: skip
            for at, each in enumerate(postings_of(transaction, outcome)):
                if each.in_minor or each.out_minor or each.reserved_minor:
                    entries.append((
                        height, index, at, step, self._time_ms, self._business_date(each.asset),
                        digest, *party(each.account), each.asset,
                        each.in_minor, each.out_minor, each.reserved_minor,
                    ))  # fmt: skip
        return payments, entries

    def payer_findings(self) -> Iterator[Row]:
        shown = self._layer.changes.findings
        for at, outcome in enumerate(self._outcomes):
            about = outcome.digest, outcome.account, "payer"
            for old in outcome.findings:
                if old.outcome:
                    values = old.outcome, old.observed_minor, old.threshold_minor
                    yield self._finding(*about, old.rule, fixed_window_s(old.rule), values)
            if at < len(shown) and shown[at]:
                for new in SHOWN_FINDINGS.decode_own(shown[at]).findings:
                    if new.outcome:
                        values = new.outcome, new.observed, new.threshold
                        yield self._finding(*about, new.rule, new.window_s, values)

    def payee_findings(self) -> Iterator[Row]:
        """Yield the findings that this block appended to the log of incoming payments."""
        batch = self._layer.changes.incoming
        for credit in INCOMING_BATCH.decode_own(batch).credits if batch else ():
            for each in credit.results:
                about = credit.payment, credit.account, "payee"
                values = each.outcome, each.observed, each.threshold
                yield self._finding(*about, each.rule, each.window_s, values)

    def _finding(
        self,
        digest: bytes,
        account: bytes,
        side: str,
        rule: int,
        window_s: int,
        values: tuple[int, int, int],
    ) -> Row:
        (name, bank), (action, observed, threshold) = self._party(account), values
        return (
            *(self._height, digest.hex(), name, rule, window_s, self._time_ms, bank, side),
            *(*describe_rule(rule), DECISIONS[action].lower(), observed, threshold),
        )


def _details(transaction: Transaction) -> str | None:
    """Return a transaction's own fields as JSON, or None if `payments` has the relevant ones."""
    if isinstance(transaction, Transfer | Payment):
        return None
    fields = to_readable(transaction)
    own = {name: value for name, value in fields.items() if name not in _NOT_DETAILS}
    return msgspec.json.encode(own).decode()


def _terms(transaction: Transaction) -> tuple[int, bool, int | None]:
    """Return a payment's priority, whether it is made for a customer, and its deadline."""
    if isinstance(transaction, Transfer):
        return 0, False, transaction.settle_by_ms or None
    if isinstance(transaction, Instruction):
        for_customer = bool(transaction.options & InstructionOption.FOR_CUSTOMER)
        return transaction.priority, for_customer, transaction.settle_by_ms or None
    return transaction.priority if isinstance(transaction, Payment) else 0, False, None
