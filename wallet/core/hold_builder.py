"""Builds the transactions for manual review: holdable payments, decisions, reviewer appointments
and attestations.

A payment can be held only until its deadline, so it defaults to the longest validity period that
the network allows. The ledger enforces who may review. `tx_builder` handles amounts and common
fields.
"""

import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Final

from tallystick.network.proofs.governance_records import (
    SCORE_MAX,
    AppointmentRecord,
    setting_digest,
)
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused, bad_field_error
from tallystick.network.wire.ids import AccountId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Appoint,
    Attest,
    Decide,
    Payment,
    Priority,
    Ruling,
    Subject,
    TwoAbove,
)
from tallystick.network.wire.transactions.controls import Assessment
from tallystick.wallet.core.tx_builder import (
    Terms,
    build_envelope,
    check_account,
    validate_encoding,
)
from tallystick.wallet.errors import raises_sdk_errors

CLOCK_SKEW_MS: Final = 60_000
"""Margin subtracted from the maximum validity period, because the nodes' clocks may be behind the
wallet's.
"""

_VALUE_MAX: Final = {
    Subject.SCORE: SCORE_MAX,
    Subject.ASSESSMENT: Assessment(SCORE_MAX, True, True).value,
}
_ZERO_AMOUNT: Final = re.compile(r"0+(\.0+)?")


@raises_sdk_errors
def build_payment(
    terms: Terms,
    *,
    account: AccountId,
    creditor: AccountId,
    amount: Decimal | str,
    asset: str,
    id: PaymentId,  # noqa: A002
    now_ms: int,
    valid_for_ms: int | None = None,
    payload_root: bytes = ZERO,
    request: bytes = ZERO,
) -> Payment:
    """Build an unsigned payment that can be held for review until its deadline.

    `valid_for_ms` defaults to nearly the longest period that the network allows.
    """
    if valid_for_ms is None:
        max_validity_ms = terms.max_validity_ms
        valid_for_ms = max(max_validity_ms - CLOCK_SKEW_MS, max_validity_ms // 2)
    envelope = build_envelope(terms, account, id, now_ms, valid_for_ms, payload_root)
    check_account("creditor", creditor)
    if account == creditor:
        raise Refused(RejectReason.SAME_ACCOUNT)
    return validate_encoding(
        Payment(
            *envelope,
            creditor=creditor,
            asset=asset,
            amount_minor=terms.minor(amount, asset),
            priority=int(Priority.NORMAL),
            request=request,
        )
    )


@raises_sdk_errors
def build_hold_decision(
    terms: Terms,
    *,
    account: AccountId,
    payment: TxDigest,
    creditor: AccountId,
    asset: str,
    amount_minor: int,
    ruling: Ruling,
    id: PaymentId,  # noqa: A002
    now_ms: int,
    valid_for_ms: int | None = None,
) -> Decide:
    """Build an unsigned transaction that releases, denies or cancels a held payment.

    `account` is the account that makes the decision, and `payment` is the held payment's digest.

    The ledger rejects the decision if the creditor, asset or amount does not match the payment.
    """
    if len(payment) != 32:
        raise bad_field_error(f"the payment digest must be 32 bytes, got {len(payment)}")
    envelope = build_envelope(terms, account, id, now_ms, valid_for_ms)
    check_account("creditor", creditor)
    return validate_encoding(
        Decide(
            *envelope,
            payment=payment,
            creditor=creditor,
            asset=asset,
            amount_minor=amount_minor,
            verdict=int(ruling),
        )
    )


@raises_sdk_errors
def build_reviewer_appointment(
    terms: Terms,
    *,
    account: AccountId,
    deciders: Sequence[AccountId],
    two_above: Mapping[str, Decimal | str],
    present: AppointmentRecord | None,
    id: PaymentId,  # noqa: A002
    now_ms: int,
    valid_for_ms: int | None = None,
) -> Appoint:
    """Build an unsigned transaction in which a bank's root account sets its reviewers and dual
    approval thresholds.

    `present` is the bank's current appointment record, which the transaction replaces.
    """
    for reviewer in deciders:
        check_account("a decider", reviewer)
    thresholds = []
    for asset, amount in sorted(two_above.items()):
        amount_minor = 0 if _ZERO_AMOUNT.fullmatch(str(amount)) else terms.minor(amount, asset)
        thresholds.append(TwoAbove(asset, amount_minor))
    other_reviewers = set(deciders) - {account}
    if thresholds and not other_reviewers:
        raise bad_field_error(
            "dual approval requires at least one reviewer besides the bank's root account; "
            "otherwise payments above the threshold could not get a second approval and would "
            "expire"
        )
    envelope = build_envelope(terms, account, id, now_ms, valid_for_ms)
    reviewers = tuple(sorted(set(deciders)))
    draft = Appoint(
        *envelope, deciders=reviewers, two_above=tuple(thresholds), replaces=setting_digest(present)
    )
    return validate_encoding(draft)


@raises_sdk_errors
def build_attest_transaction(
    terms: Terms,
    *,
    account: AccountId,
    payment: TxDigest,
    subject: Subject,
    value: int,
    basis: bytes,
    now_ms: int,
    valid_for_ms: int | None = None,
) -> Attest:
    """Build an unsigned transaction in which an approved service makes an attestation about a
    payment, such as a fraud score.

    `payment` is the payment's digest.

    By default it stays valid for as long as a payment can be held.
    """
    maximum = _VALUE_MAX.get(subject, 1)
    if not 0 <= value <= maximum:
        raise bad_field_error(f"{subject.name} must be between 0 and {maximum}, not {value}")
    if valid_for_ms is None:
        valid_for_ms = max(terms.max_validity_ms - CLOCK_SKEW_MS, terms.max_validity_ms // 2)
    # Using the payment's digest as the id limits a service to one attestation per payment, even if
    # it is resent.
    envelope = build_envelope(terms, account, PaymentId(payment), now_ms, valid_for_ms)
    return validate_encoding(Attest(*envelope, subject=int(subject), value=value, basis=basis))
