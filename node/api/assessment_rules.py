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
from tallystick.contracts.aml.rule_sets import Rule, policy_of
from tallystick.contracts.protocol_levels import LEVEL_KEY, level_in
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
from tallystick.network.wire.transactions.codec import NUMBER_OF, TRANSACTION, begins_with
from tallystick.node.api.ports import AccountView, Ledger

_Outgoing: TypeAlias = Transfer | Payment | Instruction

_SCORED: Final = (NUMBER_OF[Payment],)
_ASSESSED: Final = (NUMBER_OF[Transfer], NUMBER_OF[Payment], NUMBER_OF[Instruction])
_SCORER: Final = role_key(SERVICES[Subject.SCORE])
_SCREENER: Final = role_key(SERVICES[Subject.SCREENING])


class ScoredPayments:
    """Implements `fraud_client.Rules`. Rule R28's settings are cached until the next block."""

    def __init__(self, reader: Callable[[], Ledger], digest: Callable[[_Outgoing], bytes]) -> None:
        self._reader, self._digest = reader, digest
        self._height = 0  # genesis requires no scores
        self._scored: dict[tuple[str, int], ScoreRule] = {}

    def wanted(self, bodies: Sequence[bytes], bank: ParticipantId | None) -> dict[bytes, int]:
        """Return the payments that need an attestation, each with the time to wait for it in ms.

        Payments that the node would not order are skipped, because every score request affects the
        score of the payer's next payment. Nothing is decoded unless a rule or row may apply.
        """
        reader, wanted = self._reader(), dict[bytes, int]()
        scored, has_rows = self._score_rules(reader), reader.may_need_assessments
        if not (scored or has_rows):
            return wanted
        for raw, payment in _payments_in(bodies, _ASSESSED if has_rows else _SCORED):
            payer = reader.account(payment.account)
            if payer is None or bank not in (None, payer.participant):
                continue
            waits_ms = [rule.row.wait_ms for rule in _attested_rules(reader, payment, payer)]
            if isinstance(payment, Payment) and (rule := scored.get((payment.asset, payer.tier))):
                waits_ms.append(rule.within_ms)
            if any(waits_ms) and _has_payer_keys(payment, payer) and self._is_open(payment, reader):
                wanted[raw] = max(waits_ms)
        return wanted

    def required(self, payments: Sequence[bytes]) -> tuple[int, ...]:
        """Return the indexes of the payments that are held or rejected without an assessment."""
        reader, found = self._reader(), set[bytes]()
        scored = self._score_rules(reader)
        for raw, payment in _payments_in(payments, _ASSESSED):
            if (payer := reader.account(payment.account)) is None:
                continue
            rule = scored.get((payment.asset, payer.tier)) if isinstance(payment, Payment) else None
            rows = (attested.row for attested in _attested_rules(reader, payment, payer))
            if (rule and rule.none_waits) or any(each.if_missing >= HOLD for each in rows):
                found.add(raw)
        return tuple(at for at, raw in enumerate(payments) if raw in found)

    def screener(self) -> bytes | None:
        """Return the network's screening service if a bank's result cannot replace its own."""
        is_binding = level_in(self._reader().record(LEVEL_KEY)).binding_orders
        return self._holder(_SCREENER) if is_binding else None

    def select_for_screening(self, payments: Sequence[bytes]) -> list[bytes]:
        """Return the payments to which one of the network's screening rules applies."""
        reader, screened = self._reader(), list[bytes]()
        for raw, payment in _payments_in(payments, _ASSESSED):
            payer = reader.account(payment.account)
            rules = () if payer is None else _attested_rules(reader, payment, payer)
            if any(rule.measure is SCREENING and rule.source is Source.NETWORK for rule in rules):
                screened.append(raw)
        return screened

    def assesses(self) -> bool:
        """Return whether the ledger accepts assessments, which it does from protocol level 4."""
        return self._reader().record(CONTROLS_FROM_KEY) is not None

    def speaker(self) -> bytes | None:
        """Return the account that holds the network's `score` role, or None if there is none."""
        return self._holder(_SCORER)

    def may_assess(self, account: bytes) -> bool:
        """Return whether an account is its bank's attester or one of the network's services."""
        found = self._reader().account(account)
        roles = (
            ()
            if found is None
            else (bank_role_key(found.participant, ATTESTER), _SCORER, _SCREENER)
        )
        return any(self._holder(each) == account for each in roles)

    def _holder(self, key: bytes) -> bytes | None:
        value = self._reader().record(key)
        holder = NO_ACCOUNT if value is None else ROLE.decode(value).holder
        return None if holder == NO_ACCOUNT else holder

    def _is_open(self, payment: _Outgoing, reader: Ledger) -> bool:
        """Return whether a payment can still be included in a block: it has not expired and is not
        already on the ledger.

        A different payment with the same id does not count, because an old id may have become free
        again.
        """
        if payment.valid_until_ms < reader.time_ms:
            return False
        taken = reader.locate(payment.account, payment.id)
        return taken is None or taken.digest != self._digest(payment)

    def _score_rules(self, reader: Ledger) -> Mapping[tuple[str, int], ScoreRule]:
        """Return rule R28's settings, for each asset and tier that has the rule."""
        if reader.height != self._height:
            active = active_rules(reader.record(RULES_KEY), reader.height + 1)
            self._height = reader.height
            self._scored = {key: each.score.rule for key, each in active.items() if each.score}
        return self._scored


def _payments_in(bodies: Sequence[bytes], kinds: Sequence[int]) -> list[tuple[bytes, _Outgoing]]:
    """Decode the transactions of the given kinds. Malformed ones are refused elsewhere."""
    found: list[tuple[bytes, _Outgoing]] = []
    for raw in bodies:
        if any(begins_with(raw, kind) for kind in kinds):
            with suppress(Refused):
                if isinstance(payment := TRANSACTION.decode(raw), Transfer | Payment | Instruction):
                    found.append((raw, payment))
    return found


def _attested_rules(reader: Ledger, payment: _Outgoing, payer: AccountView) -> Iterator[Rule]:
    """Yield each attested row that applies to an asset that the sender pays."""
    if not reader.may_need_assessments:
        return
    value = reader.record(controls_key(payment.account, payer.seed))
    own = {} if value is None else dict(CONTROLS_RECORD.decode_own(value).limits)
    for asset in payment.totals() if isinstance(payment, Instruction) else (payment.asset,):
        records = (reader.record(policy_key(bank, asset)) for bank in (None, payer.participant))
        rules = policy_of(*records).tiers[payer.tier].extended(Source.ACCOUNT, own.get(asset)).rules
        yield from (rule for rule in rules if rule.measure.attested)


def _has_payer_keys(payment: _Outgoing, payer: AccountView) -> bool:
    """Return whether a payment lists the payer's required signing keys. The slower signature
    verification is left to the fraud service.
    """
    keys = {each.key for each in payment.witnesses}
    return len(keys) == payer.threshold and keys.issubset(payer.keys)
