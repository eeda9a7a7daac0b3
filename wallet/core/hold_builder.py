"""Builds payments that may wait for a person, and what people decide about them.

A payment waits until its deadline, so it gets the longest one that the network allows unless its payer names one. Not here: who may decide
(the ledger says), amounts and envelopes (`tx_builder`).
"""

import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Final

from tallystick.network.proofs.governance_records import SCORE_MAX, AppointmentRecord, replaced
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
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
from tallystick.wallet.core.tx_builder import Terms, check_account, envelope_of, sound
from tallystick.wallet.errors import own_errors

CLOCK_MS: Final = 60_000
"""How much less than the longest validity a payment gets, since nodes' clocks may be behind ours."""

_ZERO: Final = re.compile(r"0+(\.0+)?")


@own_errors
def payment(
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
    """An unsigned payment that may wait until its deadline: as long as the network allows, unless `valid_for_ms` says less."""
    if valid_for_ms is None:
        longest_ms = terms.max_validity_ms
        valid_for_ms = max(longest_ms - CLOCK_MS, longest_ms // 2)
    envelope = envelope_of(terms, account, id, now_ms, valid_for_ms, payload_root)
    check_account("creditor", creditor)
    if account == creditor:
        raise Refused(RejectReason.SAME_ACCOUNT)
    return sound(
        Payment(
            *envelope,
            creditor=creditor,
            asset=asset,
            amount_minor=terms.minor(amount, asset),
            priority=int(Priority.NORMAL),
            request=request,
        )
    )


@own_errors
def decide(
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
    """Unsigned: `account` ends the waiting of the payment with this digest, which pays `creditor` so much. The ledger rejects it if that is wrong."""
    if len(payment) != 32:
        raise Refused(
            RejectReason.BAD_FIELD, f"a payment's digest has 32 bytes, not {len(payment)}"
        )
    envelope = envelope_of(terms, account, id, now_ms, valid_for_ms)
    check_account("creditor", creditor)
    return sound(
        Decide(
            *envelope,
            payment=payment,
            creditor=creditor,
            asset=asset,
            amount_minor=amount_minor,
            verdict=int(ruling),
        )
    )


@own_errors
def appoint(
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
    """Unsigned: a bank's root account names who decides beside it, and above which amounts two have to. `present`: whom it has named so far."""
    for decider in deciders:
        check_account("a decider", decider)
    amounts = tuple(
        TwoAbove(asset, 0 if _ZERO.fullmatch(str(amount)) else terms.minor(amount, asset))
        for asset, amount in sorted(two_above.items())
    )
    if amounts and not set(deciders) - {account}:
        raise Refused(
            RejectReason.BAD_FIELD,
            "two people decide only where the bank names an account beside its own: else larger payments lapse",
        )
    envelope = envelope_of(terms, account, id, now_ms, valid_for_ms)
    wanted = tuple(sorted(set(deciders)))
    return sound(Appoint(*envelope, deciders=wanted, two_above=amounts, replaces=replaced(present)))


@own_errors
def attest(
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
    """Unsigned: an approved service says something of the payment with this digest, which counts for as long as a payment may wait unless
    `valid_for_ms` says less."""
    most = SCORE_MAX if subject == Subject.SCORE else 1
    if not 0 <= value <= most:
        raise Refused(RejectReason.BAD_FIELD, f"a {subject.name} is 0 to {most}, not {value}")
    if valid_for_ms is None:
        valid_for_ms = max(terms.max_validity_ms - CLOCK_MS, terms.max_validity_ms // 2)
    # The payment's digest is the id: a service speaks once about each payment, however often this is sent.
    envelope = envelope_of(terms, account, PaymentId(payment), now_ms, valid_for_ms)
    return sound(Attest(*envelope, subject=int(subject), value=value, basis=basis))
