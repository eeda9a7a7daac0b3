"""Payments that wait for a person, and the people who decide: a part of `Wallet`.

    outcome = await wallet.pay(creditor, "80000.00", "USD", may_wait=True)
    if isinstance(outcome, Interim):                      # a rule wants a person to look
        outcome = await wallet.end_of(outcome)            # Settled, Rejected or Expired

Decided here: what counts as the end. Not here: who may decide (the ledger says), what waits at a bank (the books list it).
"""

import asyncio
import logging
import time
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from typing import Final, TypeAlias

from tallystick.network.proofs.governance_records import APPOINTMENT
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, BodyId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Payment, Ruling, Subject
from tallystick.network.wire.transactions.codec import decode, later_kind
from tallystick.wallet._api.governance import GovernanceMixin
from tallystick.wallet.argument_checks import account_from, id_from, milliseconds, refusing
from tallystick.wallet.core import hold_builder as waiting
from tallystick.wallet.core.account_limits import Limits, limits_of
from tallystick.wallet.core.outcomes import (
    Accepted,
    FinalOutcome,
    Interim,
    Outcome,
    Pending,
    Received,
    Reference,
    is_final,
)
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import NotFound, NotSent, OutcomeUnknown, WalletError
from tallystick.wallet.history.held_payments import CaseAnswer, Usual, WaitingPayment, activity_of
from tallystick.wallet.submission.retry import Wait

Waiting: TypeAlias = WaitingPayment | Interim | Reference | TxDigest | bytes | str
"""What names a payment that waits: its outcome, its reference, or its digest (32 bytes or 64 hex digits), which the books then look up."""

AT_ONCE: Final = 16
"""Receipts that are asked for at the same time."""
ASKED_EVERY_S: Final = 2.0
"""How often a node is asked for the end of a payment that waits for a person."""

log = logging.getLogger("tallystick.wallet")


class HoldsMixin(GovernanceMixin):
    """See the module."""

    async def wait_for_outcome(
        self, payment: Interim | Reference, *, timeout_s: float | None = None
    ) -> FinalOutcome:
        """Wait until a payment waits no more, and return how it ended, verified. It ends at its deadline at the latest.

        Call it again whenever you like, also from another process: nothing depends on it. `OutcomeUnknown` after `timeout_s`, and where the
        payer has used its id again since (days after it ended): nodes then speak of the newer payment only.
        """
        self._check_open()
        reference = payment if isinstance(payment, Reference) else payment.reference
        ends_s = None if timeout_s is None else time.monotonic() + timeout_s
        why = "it still waits"
        while True:
            try:
                found = await self.reader.resolve(
                    reference.account, reference.id, reference.digest or None
                )
            except WalletError as error:
                why = error.message
                if isinstance(error, NotFound) and await self._used_again(reference):
                    raise OutcomeUnknown(
                        "Its id has been used again since it ended, so nodes speak of the newer payment only",
                        reference,
                        hint="The books show both: `tallystick history`, or the pages' search for the id.",
                    ) from None
            else:
                if is_final(found):
                    return found
                why = found.sentence if isinstance(found, Interim) else "it is not ordered yet"
            left_s = ASKED_EVERY_S if ends_s is None else ends_s - time.monotonic()
            if left_s <= 0:
                raise OutcomeUnknown(f"No final answer: {why}", reference)
            await asyncio.sleep(min(ASKED_EVERY_S, left_s))

    async def _used_again(self, reference: Reference) -> bool:
        """Whether a node proves another payment under this id."""
        try:
            newest = await self.reader.resolve(reference.account, reference.id, None)
        except WalletError:
            return False
        return bool(reference.digest) and newest.reference.digest != reference.digest

    async def waiting(self) -> list[WaitingPayment]:
        """What waits at this wallet's bank, or of the accounts that its token names, oldest first. Each is proven by a node's receipt; that
        none is missing is the books' word."""
        self._check_open()
        listed = await self.books.cases()
        found: list[WaitingPayment] = []
        for begin in range(0, len(listed), AT_ONCE):
            some = listed[begin : begin + AT_ONCE]
            found += filter(None, await asyncio.gather(*map(self._proven_case, some)))
        return found

    async def _proven_case(self, case: CaseAnswer) -> WaitingPayment | None:
        """The case with its verified receipt; None if it waits no more, or is of a later kind."""
        payer, id_ = bytes.fromhex(case.payment.payer.account), bytes.fromhex(case.payment.id)
        found = await self.reader.resolve(
            AccountId(payer), PaymentId(id_), bytes.fromhex(case.digest)
        )
        if not isinstance(found, Interim):
            return None
        if later_kind(found.receipt.transaction) is not None:
            log.warning("skipped held transaction %s: upgrade tallystick to read it", case.digest)
            return None
        signed = decode(found.receipt.transaction)
        usual, asset = case.usual, getattr(signed, "asset", "")
        activity = case.since_held
        return WaitingPayment(
            outcome=found,
            since_ms=found.receipt.block.header.time_ms,
            until_ms=signed.valid_until_ms,
            reference=case.payment.reference or "",
            let_go_by=tuple(bytes.fromhex(each.officer.account) for each in case.decisions),
            usual=None
            if usual is None
            else Usual(
                usual.payments,
                usual.days,
                Decimal(self.terms.text(int(usual.largest_minor), asset)),
                Decimal(self.terms.text(int(usual.typical_minor), asset)),
                usual.to_this_payee,
            ),
            since_held=None if activity is None else tuple(map(activity_of, activity)),
        )

    async def release(
        self,
        payment: Waiting,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        timeout_s: float | None = None,
    ) -> Outcome:
        """Let a payment of this wallet's bank go on. `Settled`: the decision counts, and `end_of` tells what became of the payment. `Rejected` with
        NOT_WAITING if it has ended, with NOT_PERMITTED, OWN_PAYMENT or SECOND_PERSON if somebody else has to decide."""
        return await self._decide(payment, Ruling.LET_GO, id, timeout_s)

    async def deny(
        self,
        payment: Waiting,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        timeout_s: float | None = None,
    ) -> Outcome:
        """Reject a payment of this wallet's bank that waits; the payer has his money back. As `let_go` otherwise, and one person is enough."""
        return await self._decide(payment, Ruling.DENY, id, timeout_s)

    async def cancel(
        self,
        payment: Waiting,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        timeout_s: float | None = None,
    ) -> Outcome:
        """Take back this wallet's own payment while it waits."""
        return await self._decide(payment, Ruling.CANCEL, id, timeout_s)

    async def appoint(
        self,
        deciders: Sequence[AccountId | str],
        two_above: Mapping[str, Decimal | str] | None = None,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        valid_for_s: int | None = None,
        timeout_s: float | None = None,
    ) -> Outcome:
        """Name the accounts that decide about this bank's payments, beside its root account, which this wallet must have. They take the place
        of those that were named before.

        `two_above`: asset → the amount above which two people must let a payment go. Without it one is always enough; with it, an asset
        that it does not name always takes two.
        """
        self._check_open()
        bank = (await self.balance()).participant
        present = await self._value(f"appointed/{bank}", APPOINTMENT)
        for asset in two_above or {}:
            await self._know(asset)
        with refusing():
            draft = waiting.appoint(
                self.terms,
                account=self.account,
                deciders=[account_from(each) for each in deciders],
                two_above=two_above or {},
                present=present,
                id=id_from(id),
                now_ms=self._time_ms(),
                valid_for_ms=milliseconds(valid_for_s),
            )
        return await self._sign_and_send(draft, id is not None, "final", timeout_s)

    async def attest(
        self,
        payment: TxDigest | bytes | str,
        subject: Subject,
        value: int,
        *,
        basis: bytes = ZERO,
        valid_for_s: int | None = None,
        timeout_s: float | None = None,
    ) -> Outcome:
        """Say something of a payment, as the service that the governor has approved for it: a fraud score in basis points, say. Rules read it when
        the payment is executed, so say it before the payment is sent: `Wallet.pay` shows the signed payment to `keep` first.

        `basis`: the hash of what the service went by, such as a model. Saying the same again is harmless; `Rejected` with ID_TAKEN: the service has
        said something else of this payment, and that stands.
        """
        self._check_open()
        with refusing():
            draft = waiting.attest(
                self.terms,
                account=self.account,
                payment=digest_from(payment),
                subject=subject,
                value=value,
                basis=basis,
                now_ms=self._time_ms(),
                valid_for_ms=milliseconds(valid_for_s),
            )
        return await self._sign_and_send(draft, True, "final", timeout_s)

    async def limits(self, account: AccountId | str | None = None) -> Limits:
        """How much an account (default: this wallet's own) may still send, of each asset, and which rule says so. All of it follows from proven
        records, as of `Limits.height`."""
        self._check_open()
        name = self.account if account is None else account_from(account)
        record = await self.record(f"account/{name.hex()}")
        rules = await self.record("rules")
        await self.learn_assets()
        return limits_of(name, record, rules, self.terms)

    # Earlier names, kept for compatibility
    end_of = wait_for_outcome
    let_go = release

    async def _decide(
        self,
        payment: Waiting,
        ruling: Ruling,
        id_: PaymentId | str | None,
        timeout_s: float | None,
    ) -> Outcome:
        self._check_open()
        digest, signed = await self._signed_payment(payment)
        with refusing():
            draft = waiting.decide(
                self.terms,
                account=self.account,
                payment=digest,
                creditor=signed.creditor,
                asset=signed.asset,
                amount_minor=signed.amount_minor,
                ruling=ruling,
                id=id_from(id_),
                now_ms=self._time_ms(),
            )
        return await self._sign_and_send(draft, id_ is not None, "final", timeout_s)

    async def _signed_payment(self, payment: Waiting) -> tuple[TxDigest, Payment]:
        """The payment that somebody names, as its payer signed it: read from a verified receipt, so that a decision names the right payee and
        amount whatever the books say."""
        if isinstance(payment, WaitingPayment):
            payment = payment.outcome
        if isinstance(payment, Interim):
            found: Outcome = payment
        else:
            if not isinstance(payment, Reference):
                with refusing():
                    digest = digest_from(payment)
                case = (await self.books.case(digest)).payment
                account, id_ = bytes.fromhex(case.payer.account), bytes.fromhex(case.id)
                payment = Reference(AccountId(account), PaymentId(id_), digest, BodyId(b""))
            found = await self.reader.resolve(payment.account, payment.id, payment.digest or None)
        receipt = None if isinstance(found, Received | Accepted | Pending) else found.receipt
        signed = None if receipt is None else decode(receipt.transaction)
        if receipt is None or not isinstance(signed, Payment):
            raise NotSent(RejectReason.NOT_WAITING)
        return TxDigest(receipt.outcome.digest), signed

    async def _pay_or_wait(
        self,
        creditor: AccountId | str,
        amount: str | Decimal,
        asset: str,
        id_: PaymentId | str | None,
        valid_for_s: int | None,
        payload_root: bytes,
        *,
        wait: Wait,
        timeout_s: float | None,
        keep: Callable[[Signed], None] | None,
    ) -> Outcome:
        """`Wallet.pay` with `may_wait`."""
        with refusing():
            draft = waiting.payment(
                self.terms,
                account=self.account,
                creditor=account_from(creditor),
                amount=amount,
                asset=asset,
                id=id_from(id_),
                now_ms=self._time_ms(),
                valid_for_ms=milliseconds(valid_for_s),
                payload_root=payload_root,
            )
        wanted: Wait = "ordered" if wait == "final" else wait
        try:
            return await self._sign_and_send(draft, id_ is not None, wanted, timeout_s, keep)
        except OutcomeUnknown as unknown:
            # The same payment was sent before under this id. If it waits, that is the answer.
            return await self._waiting_instead(unknown, draft)


def digest_from(payment: TxDigest | bytes | str) -> TxDigest:
    """Return the digest that somebody gives as bytes or hex digits. `Refused` for what is none."""
    if isinstance(payment, str):
        try:
            payment = bytes.fromhex(payment.strip().removeprefix("0x"))
        except ValueError:
            payment = b""
    if len(payment) != 32:
        raise Refused(
            RejectReason.BAD_FIELD,
            "a payment that waits is named by its digest, 64 hex digits: `tallystick waiting list` shows it",
        )
    return TxDigest(payment)
