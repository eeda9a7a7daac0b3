"""Determines from the certified ledger which payments need a score, a screening or a monitoring
result, how long to wait for it, and which accounts may attest to it.

Rule R28 reaches only a `Payment`. From protocol level 4, limit rows with an attested measure reach
every kind of payment. `tallystick.node.api.fraud_client` requests the attestations.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, TypeAlias

from tallystick.contracts.aml.active_limits import active_rules
from tallystick.contracts.aml.measures import Source
from tallystick.contracts.aml.measures.assessments import SCREENING
from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.aml.rule_sets import Rule, build_policy
from tallystick.contracts.protocol_levels import LEVEL_KEY, decode_level
from tallystick.network.proofs.control_records import (
    CONTROLS_FROM_KEY,
    CONTROLS_RECORD,
    bank_role_key,
    controls_key,
    policy_key,
)
from tallystick.network.proofs.governance_records import (
    ATTESTER,
    ROLE,
    RULES_KEY,
    SERVICES,
    ScoreRule,
    role_key,
)
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.transactions import NO_ACCOUNT, Instruction, Payment, Subject, Transfer
from tallystick.network.wire.transactions.codec import (
    NUMBER_BY_KIND,
    TRANSACTION,
    starts_with_fields,
)
from tallystick.node.api.ports import AccountView, Ledger

_OutgoingPayment: TypeAlias = Transfer | Payment | Instruction

_SCORED_KINDS: Final = (NUMBER_BY_KIND[Payment],)
_ASSESSED_KINDS: Final = (
    NUMBER_BY_KIND[Transfer],
    NUMBER_BY_KIND[Payment],
    NUMBER_BY_KIND[Instruction],
)
_SCORER_ROLE_KEY: Final = role_key(SERVICES[Subject.SCORE])
_SCREENER_ROLE_KEY: Final = role_key(SERVICES[Subject.SCREENING])


class LedgerAssessmentRules:
    """Implements `fraud_client.AssessmentRules`. Rule R28's settings are cached until the next
    block.
    """

    def __init__(
        self, reader: Callable[[], Ledger], digest: Callable[[_OutgoingPayment], bytes]
    ) -> None:
        self._reader, self._digest = reader, digest
        self._cached_height = 0  # genesis requires no scores
        self._cached_score_rules: dict[tuple[str, int], ScoreRule] = {}

    def wanted(self, bodies: Sequence[bytes], bank: ParticipantId | None) -> dict[bytes, int]:
        """Return the payments that need an attestation, each with the time to wait for it in ms.

        Payments that the node would not order are skipped, because every score request affects the
        score of the payer's next payment. Nothing is decoded unless a rule or row may apply.
        """
        reader, wait_ms_by_payment = self._reader(), dict[bytes, int]()
        score_rules, has_rows = self._get_score_rules(reader), reader.may_need_assessments
        if not (score_rules or has_rows):
            return wait_ms_by_payment
        for raw, payment in _decode_payments(
            bodies, _ASSESSED_KINDS if has_rows else _SCORED_KINDS
        ):
            payer = reader.account(payment.account)
            if payer is None or bank not in (None, payer.participant):
                continue
            waits_ms = [rule.row.wait_ms for rule in _iter_attested_rules(reader, payment, payer)]
            if isinstance(payment, Payment) and (
                rule := score_rules.get((payment.asset, payer.tier))
            ):
                waits_ms.append(rule.within_ms)
            if (
                any(waits_ms)
                and _has_payer_keys(payment, payer)
                and self._can_still_be_ordered(payment, reader)
            ):
                wait_ms_by_payment[raw] = max(waits_ms)
        return wait_ms_by_payment

    def find_assessment_required(self, payments: Sequence[bytes]) -> tuple[int, ...]:
        """Return the indexes of the payments that are held or rejected without an assessment."""
        reader, required_payments = self._reader(), set[bytes]()
        score_rules = self._get_score_rules(reader)
        for raw, payment in _decode_payments(payments, _ASSESSED_KINDS):
            if (payer := reader.account(payment.account)) is None:
                continue
            rule = (
                score_rules.get((payment.asset, payer.tier))
                if isinstance(payment, Payment)
                else None
            )
            rows = (
                attested_rule.row for attested_rule in _iter_attested_rules(reader, payment, payer)
            )
            if (rule and rule.none_waits) or any(row.if_missing >= HOLD for row in rows):
                required_payments.add(raw)
        return tuple(index for index, raw in enumerate(payments) if raw in required_payments)

    def get_screener_account(self) -> bytes | None:
        """Return the network's screening service if a bank's result cannot replace its own."""
        is_binding = decode_level(self._reader().record(LEVEL_KEY)).binding_orders
        return self._get_role_holder(_SCREENER_ROLE_KEY) if is_binding else None

    def select_for_screening(self, payments: Sequence[bytes]) -> list[bytes]:
        """Return the payments to which one of the network's screening rules applies."""
        reader, screened = self._reader(), list[bytes]()
        for raw, payment in _decode_payments(payments, _ASSESSED_KINDS):
            payer = reader.account(payment.account)
            rules = () if payer is None else _iter_attested_rules(reader, payment, payer)
            if any(rule.measure is SCREENING and rule.source is Source.NETWORK for rule in rules):
                screened.append(raw)
        return screened

    def assesses(self) -> bool:
        """Return whether the ledger accepts assessments, which it does from protocol level 4."""
        return self._reader().record(CONTROLS_FROM_KEY) is not None

    def speaker(self) -> bytes | None:
        """Return the account that holds the network's `score` role, or None if there is none."""
        return self._get_role_holder(_SCORER_ROLE_KEY)

    def can_assess(self, account: bytes) -> bool:
        """Return whether an account is its bank's attester or one of the network's services."""
        record = self._reader().account(account)
        role_keys = (
            ()
            if record is None
            else (bank_role_key(record.participant, ATTESTER), _SCORER_ROLE_KEY, _SCREENER_ROLE_KEY)
        )
        return any(self._get_role_holder(key) == account for key in role_keys)

    def _get_role_holder(self, key: bytes) -> bytes | None:
        value = self._reader().record(key)
        holder = NO_ACCOUNT if value is None else ROLE.decode(value).holder
        return None if holder == NO_ACCOUNT else holder

    def _can_still_be_ordered(self, payment: _OutgoingPayment, reader: Ledger) -> bool:
        """Return whether a payment can still be included in a block: it has not expired and is not
        already on the ledger.

        A different payment with the same id does not count, because an old id may have become free
        again.
        """
        if payment.valid_until_ms < reader.time_ms:
            return False
        existing = reader.locate(payment.account, payment.id)
        return existing is None or existing.digest != self._digest(payment)

    def _get_score_rules(self, reader: Ledger) -> Mapping[tuple[str, int], ScoreRule]:
        """Return rule R28's settings, for each asset and tier that has the rule."""
        if reader.height != self._cached_height:
            active = active_rules(reader.record(RULES_KEY), reader.height + 1)
            self._cached_height = reader.height
            self._cached_score_rules = {
                key: rules.score.rule for key, rules in active.items() if rules.score
            }
        return self._cached_score_rules


def _decode_payments(
    bodies: Sequence[bytes], kinds: Sequence[int]
) -> list[tuple[bytes, _OutgoingPayment]]:
    """Decode the transactions of the given kinds. Malformed ones are refused elsewhere."""
    payments: list[tuple[bytes, _OutgoingPayment]] = []
    for raw in bodies:
        if any(starts_with_fields(raw, kind) for kind in kinds):
            with suppress(Refused):
                if isinstance(payment := TRANSACTION.decode(raw), Transfer | Payment | Instruction):
                    payments.append((raw, payment))
    return payments


def _iter_attested_rules(
    reader: Ledger, payment: _OutgoingPayment, payer: AccountView
) -> Iterator[Rule]:
    """Yield each attested row that applies to an asset that the sender pays."""
    if not reader.may_need_assessments:
        return
    value = reader.record(controls_key(payment.account, payer.seed))
    account_limits = {} if value is None else dict(CONTROLS_RECORD.decode_trusted(value).limits)
    for asset in (
        payment.totals_by_asset() if isinstance(payment, Instruction) else (payment.asset,)
    ):
        records = (reader.record(policy_key(bank, asset)) for bank in (None, payer.participant))
        rules = (
            build_policy(*records)
            .tiers[payer.tier]
            .with_rows(Source.ACCOUNT, account_limits.get(asset))
            .rules
        )
        yield from (rule for rule in rules if rule.measure.attested)


def _has_payer_keys(payment: _OutgoingPayment, payer: AccountView) -> bool:
    """Return whether a payment lists the payer's keys: its threshold, or one for a signing limit.

    The slower signature verification is left to the fraud service.
    """
    keys = {witness.key for witness in payment.witnesses}
    return len(keys) in (1, payer.threshold) and keys.issubset(payer.keys)
