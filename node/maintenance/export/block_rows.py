"""Derives the rows that one executed block contributes to an export."""

from collections.abc import Iterator, Mapping
from functools import cache
from typing import Final

import msgspec

from tallystick.common.time_units import DAY_MS, DAY_S
from tallystick.contracts.aml.measures import RESTRICTION_RULE, decode_rule_number
from tallystick.contracts.aml.rules.fraud_score import R28
from tallystick.contracts.aml.rules.per_payment import R01, R02
from tallystick.contracts.aml.rules.rolling_total import R04
from tallystick.contracts.protocol_levels import LEVEL_KEY, decode_level
from tallystick.contracts.queue_book import QueueBook
from tallystick.network.proofs.aml_findings import DECISIONS, SHOWN_FINDINGS
from tallystick.network.proofs.incoming_findings import INCOMING_BATCH
from tallystick.network.proofs.payment_events import PaymentKind, decode_payment_event
from tallystick.network.proofs.postings import derive_postings
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import OUTCOME, Cause, Outcome, Status
from tallystick.network.wire.blocks import HEADER, RESULT
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.json_codec import to_json_compatible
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
from tallystick.network.wire.transactions.queues import date_from_number
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.speculative_state import Layer
from tallystick.node.maintenance.export import tables
from tallystick.node.maintenance.export.tables import EPOCH, Row, Table

CERTIFICATE: Final = Codec(Certificate, bytes_max=8_192)

_KINDS: Final = {number: name.lower() for number, name in ALL_KIND_NAMES.items()}
_STATUSES: Final = {status.value: status.name.lower() for status in Status}
_CAUSES: Final = {cause.value: cause.name.lower() for cause in Cause}
_REASONS: Final = {number: reason.code for number, reason in BY_NUMBER.items() if number}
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
    row = decode_rule_number(rule)
    if row is None:
        return "network", _FIXED_MEASURES[rule], False
    return row.source.name.lower(), row.measure.name, row.per_customer


def fixed_window_s(rule: int) -> int:
    """Return the look-back period of a rule that is not a limit row."""
    return DAY_S if rule == R04 else 0


def build_block_rows(
    ledger: Ledger, banks: Mapping[int, str], layer: Layer, certificate: Certificate | None
) -> list[tuple[Table, list[Row]]]:
    """Return the rows of a block that is executed on `ledger` but not yet applied.

    `certificate` is the block's own, or None if only a later block is certified.
    """
    header = layer.header
    result = layer.result
    builder = _BlockRowBuilder(ledger, banks, layer)
    block_row = (
        header.height,
        header.time_ms,
        layer.link.hex(),
        header.epoch,
        header.proposer,
        len(layer.bodies),
        result.state_root.hex(),
        HEADER.encode(header),
        RESULT.encode(result),
        None if certificate is None else CERTIFICATE.encode(certificate),
    )
    payments, entries = builder.build_movement_rows()
    return [
        (tables.BLOCKS, [block_row]),
        (tables.TRANSACTIONS, list(builder.build_transaction_rows())),
        (tables.PAYMENTS, payments),
        (tables.ENTRIES, entries),
        (
            tables.FINDINGS,
            [*builder.build_payer_finding_rows(), *builder.build_payee_finding_rows()],
        ),
    ]


class _BlockRowBuilder:
    """An executed block, with the lookups that its rows share."""

    def __init__(self, ledger: Ledger, banks: Mapping[int, str], layer: Layer) -> None:
        self._ledger = ledger
        self._layer = layer
        self._state = ledger.layered_state(layer.link)
        self._height, self._time_ms = layer.header.height, layer.header.time_ms
        self._outcomes = [OUTCOME.decode_trusted(encoded) for encoded in layer.changes.outcomes]
        self._parties: dict[bytes | None, tuple[str | None, str | None]] = {None: (None, None)}
        self._dates: dict[str, int] = {}
        self._banks = banks

    def _describe_party(self, account_id: bytes | None) -> tuple[str | None, str | None]:
        """Return an account in hex and its bank. The bank is None if the account does not exist."""
        if account_id is not None and account_id not in self._parties:
            account = self._state.account(account_id)
            bank = None if account is None else self._banks[account.participant]
            self._parties[account_id] = account_id.hex(), bank
        return self._parties[account_id]

    def _business_date(self, asset: str) -> int:
        """Return the asset's business date as of the parent block, or else the UTC date."""
        if asset not in self._dates:
            state = self._ledger.state
            parent_ms = self._ledger.time_ms
            queues = QueueBook(state.record, parent_ms)
            day = queues.get_calendar(asset).planned_day_at(parent_ms)
            level = decode_level(state.record(LEVEL_KEY))
            if level.binding_business_day and queues.is_closing(asset):
                day = queues.get_calendar(asset).last_closed_day(parent_ms)
            utc_day = self._time_ms // DAY_MS
            self._dates[asset] = (
                utc_day if day is None else (date_from_number(day.date) - EPOCH).days
            )
        return self._dates[asset]

    def build_transaction_rows(self) -> Iterator[Row]:
        for body, outcome in zip(self._layer.bodies, self._outcomes, strict=False):
            yield (
                *(self._height, outcome.index, self._time_ms, outcome.digest.hex()),
                *(_KINDS[outcome.kind], *self._describe_party(outcome.account), outcome.id.hex()),
                *(_STATUSES[outcome.status], _REASONS.get(outcome.reason)),
                *(_encode_details(body.transaction), body.raw),
            )

    def build_movement_rows(self) -> tuple[list[Row], list[Row]]:
        """Return the rows of `payments` and of `entries`."""
        layer = self._layer
        height = self._height
        describe_party = self._describe_party
        transactions: list[Transaction] = [body.transaction for body in layer.bodies]
        transactions += [ended.transaction for ended in layer.changes.resolved_payments]
        payments: list[Row] = []
        entries: list[Row] = []
        netting_step = None
        for transaction, outcome in zip(transactions, self._outcomes, strict=True):
            step = index = outcome.index
            event = decode_payment_event(transaction, outcome)
            was_queued = event.was_queued
            digest = outcome.digest.hex()
            has_payer = event.kind is not PaymentKind.ISSUANCE
            if was_queued and outcome.status == Status.SETTLED:
                # All queued payments that settle in a block share the step of the first one.
                if netting_step is None:
                    netting_step = index
                step = netting_step
            outcome_columns = (
                _STATUSES[outcome.status],
                _REASONS.get(outcome.reason),
                _CAUSES[outcome.cause],
                was_queued,
                *_payment_terms(transaction),
            )
            payments += [
                (
                    height,
                    index,
                    leg.number,
                    step,
                    self._time_ms,
                    self._business_date(leg.asset),
                    digest,
                    _KINDS[outcome.kind],
                    *describe_party(leg.payer if has_payer else None),
                    *describe_party(leg.payee),
                    leg.asset,
                    leg.signed_minor,
                    leg.moved_minor,
                    *outcome_columns,
                )
                for leg in event.legs
            ]
            entries += self._build_entry_rows(transaction, outcome, step)
        return payments, entries

    def _build_entry_rows(self, transaction: Transaction, outcome: Outcome, step: int) -> list[Row]:
        """Return a row for each posting that moves or reserves funds."""
        digest = outcome.digest.hex()
        return [
            (
                self._height,
                outcome.index,
                posting_index,
                step,
                self._time_ms,
                self._business_date(posting.asset),
                digest,
                *self._describe_party(posting.account),
                posting.asset,
                posting.in_minor,
                posting.out_minor,
                posting.reserved_minor,
            )
            for posting_index, posting in enumerate(derive_postings(transaction, outcome))
            if posting.in_minor or posting.out_minor or posting.reserved_minor
        ]

    def build_payer_finding_rows(self) -> Iterator[Row]:
        encoded_findings = self._layer.changes.findings
        for index, outcome in enumerate(self._outcomes):
            subject = outcome.digest, outcome.account, "payer"
            for legacy_finding in outcome.findings:
                if legacy_finding.outcome:
                    values = (
                        legacy_finding.outcome,
                        legacy_finding.observed_minor,
                        legacy_finding.threshold_minor,
                    )
                    yield self._build_finding_row(
                        *subject, legacy_finding.rule, fixed_window_s(legacy_finding.rule), values
                    )
            if index < len(encoded_findings) and encoded_findings[index]:
                for finding in SHOWN_FINDINGS.decode_trusted(encoded_findings[index]).findings:
                    if finding.outcome:
                        values = finding.outcome, finding.observed, finding.threshold
                        yield self._build_finding_row(
                            *subject, finding.rule, finding.window_s, values
                        )

    def build_payee_finding_rows(self) -> Iterator[Row]:
        batch = self._layer.changes.incoming
        for credit in INCOMING_BATCH.decode_trusted(batch).credits if batch else ():
            for result in credit.results:
                subject = credit.payment, credit.account, "payee"
                values = result.outcome, result.observed, result.threshold
                yield self._build_finding_row(*subject, result.rule, result.window_s, values)

    def _build_finding_row(
        self,
        digest: bytes,
        account: bytes,
        side: str,
        rule: int,
        window_s: int,
        values: tuple[int, int, int],
    ) -> Row:
        account_hex, bank = self._describe_party(account)
        action, observed, threshold = values
        return (
            self._height,
            digest.hex(),
            account_hex,
            rule,
            window_s,
            self._time_ms,
            bank,
            side,
            *describe_rule(rule),
            DECISIONS[action].lower(),
            observed,
            threshold,
        )


def _encode_details(transaction: Transaction) -> str | None:
    """Return a transaction's own fields as JSON, or None if `payments` has the relevant ones."""
    if isinstance(transaction, Transfer | Payment):
        return None
    fields = to_json_compatible(transaction)
    details = {name: value for name, value in fields.items() if name not in _NOT_DETAILS}
    return msgspec.json.encode(details).decode()


def _payment_terms(transaction: Transaction) -> tuple[int, bool, int | None]:
    """Return a payment's priority, whether it is made for a customer, and its deadline."""
    if isinstance(transaction, Transfer):
        return 0, False, transaction.settle_by_ms or None
    if isinstance(transaction, Instruction):
        for_customer = bool(transaction.options & InstructionOption.FOR_CUSTOMER)
        return transaction.priority, for_customer, transaction.settle_by_ms or None
    return transaction.priority if isinstance(transaction, Payment) else 0, False, None
