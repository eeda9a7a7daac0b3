"""Asks for money, pays what others ask for, and gives it back: the part of `Wallet` for payment requests.

    request = shop.request("12.50", "USD", "order-1001")        # str(request) is what the customer gets
    await customer.pay_request(text)                            # after a rejection, call it again
    await shop.refund(payment)                                  # a payment that came in

Decided here: what an app may say, and which request may be paid. Not here: the text (`core.payment_request`), which transaction pays it and
when (`payment_requests.request_payer`, `refunding`).
"""

from datetime import UTC, datetime, timedelta
from decimal import Decimal
from secrets import token_bytes
from typing import TYPE_CHECKING, Final, cast

from msgspec import structs

from tallystick.network.card_numbers import refuse_card_numbers
from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import ParticipantEntry
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet._api.governance import GovernanceMixin
from tallystick.wallet.argument_checks import account_from, refusing
from tallystick.wallet.core.approvals import Signer
from tallystick.wallet.core.payee_credential import (
    TIME_S_MAX,
    Badge,
    RootKeys,
    badge_digest,
    check_name,
    check_signed,
    joined,
)
from tallystick.wallet.core.payment_request import PaymentRequest, check_reference, check_request
from tallystick.wallet.errors import BadFile, NotSent, OutcomeUnknown
from tallystick.wallet.verification.payee_credentials import Badges

if TYPE_CHECKING:
    from tallystick.network.wire.transactions import Transaction
    from tallystick.wallet.core.outcomes import Outcome
    from tallystick.wallet.history.entries import Entry
    from tallystick.wallet.payment_requests.request_payer import Settling
    from tallystick.wallet.payment_requests.status import RequestStatus

Until = datetime | timedelta | None
"""A moment, or how long from now on. A `datetime` without a time zone is one of this machine's."""

REQUEST_LASTS: Final = timedelta(days=30)
BADGE_LASTS: Final = timedelta(days=365)


class PaymentRequestsMixin(GovernanceMixin):
    """See the module."""

    signer: Signer | None
    digester: Digester
    badges: Badges
    looks_before_repeating = True
    """Whether `pay_request` looks up each attempt before sending it, at the cost of one round trip.

    Without the lookup, a repeated call sends every earlier attempt again, and each adds a rejection
    (ID_TAKEN) to the payer's history. Neither setting pays twice.
    """

    def request(
        self,
        amount: str | Decimal | None,
        asset: str,
        reference: str,
        *,
        until: Until = None,
        several: bool = False,
        badge: Badge | str | None = None,
    ) -> PaymentRequest:
        """Ask for money. Nothing is sent: give `str(request)` to the payer, and keep it with the order.

        `amount`: None leaves it to the payer. `reference`: your own, such as an order's number; only who has the request sees it.
        `until`: 30 days from now; the ledger settles nothing later. `several`: it may be paid several times, like a donation.
        `badge`: what your bank has signed (`sign_badge`); not needed for a bank's own account.
        For an asset that was added since genesis, `await wallet.learn_assets()` first.
        """
        now_ms = self.now_ms()
        with refusing():
            check_reference(reference)
            minor = 0 if amount is None else self.terms.minor(amount, asset)
            self.terms.known_asset(asset)
            until_s = _seconds(until, REQUEST_LASTS, now_ms)
            worn = (
                Badge.read(badge) if isinstance(badge, str) else badge or self._own_badge(until_s)
            )
            if worn.account != self.account:
                raise Refused(RejectReason.BAD_FIELD, "the badge is another account's")
            if worn.until_s < until_s:
                if until is not None:
                    ends = datetime.fromtimestamp(worn.until_s, UTC)
                    raise Refused(RejectReason.BAD_FIELD, f"the badge ends before that, at {ends}")
                until_s = worn.until_s
            made = PaymentRequest(
                1,
                self.terms.chain,
                worn,
                asset,
                minor,
                several,
                now_ms // 1_000,
                until_s,
                token_bytes(16),
                reference,
            )
            return self.expect(made)

    def expect(self, request: PaymentRequest | str) -> PaymentRequest:
        """Know a request of one's own again, such as one from before a restart: its payments then come with the order's reference."""
        found = PaymentRequest.read(request) if isinstance(request, str) else request
        self.books.orders.add(found)
        return found

    def read_request(self, request: PaymentRequest | str) -> PaymentRequest:
        """Return what somebody asks for, offline: its badge is checked against the bank's keys of the genesis document, which the bank may have
        replaced since. Show a payer what `confirm_request` returns instead. `NotSent` if those keys have not signed, or for another network."""
        found, bank = self._request_and_bank(request)
        check_signed(found.badge, bank.name, RootKeys.of(bank), self.digester, "of genesis")
        return found

    async def verify_request(
        self, request: PaymentRequest | str, *, timeout_s: float | None = None
    ) -> PaymentRequest:
        """Return what somebody asks for, after checking that his bank has signed whose account it is, with the keys that f+1 members name today.
        `NotSent` if it has not, or for another network; `Unreachable` if too few members answer."""
        self._check_open()
        found, _ = self._request_and_bank(request)
        await self.badges.check(found.badge, timeout_s)
        return found

    confirm_request = verify_request  # The earlier name, kept for compatibility.

    def _request_and_bank(
        self, request: PaymentRequest | str
    ) -> tuple[PaymentRequest, ParticipantEntry]:
        with refusing():
            found = PaymentRequest.read(request) if isinstance(request, str) else request
            genesis = self.network.genesis
            return found, check_request(found, genesis, self.terms.chain, self.now_ms())

    async def pay_request(
        self,
        request: PaymentRequest | str,
        amount: str | Decimal | None = None,
        *,
        id: PaymentId | str | None = None,  # noqa: A002
        timeout_s: float | None = None,
        may_wait: bool = False,
    ) -> "Outcome":
        """Pay a request, once, however often, from wherever and how much later this is called. After a rejection, the next call tries again.

        `amount`: needed where the request leaves it open. `id`: only for a request that may be paid several times; each call pays anew unless it
        names the same one. `may_wait`: as for `pay`, and until the request ends at the latest. Outcomes and errors are those of `pay`;
        `settled_before` says that nothing was paid now.
        """
        from tallystick.wallet.payment_requests.request_payer import pay_request

        try:
            return await pay_request(
                cast("Settling", self), request, amount, id, timeout_s, may_wait
            )
        except OutcomeUnknown as unknown:
            if not may_wait:
                raise
            return await self._waiting_instead(unknown, None)

    async def refund(
        self,
        payment: "Entry | str",
        amount: str | Decimal | None = None,
        *,
        name: str = "",
        request: PaymentRequest | str | None = None,
        timeout_s: float | None = None,
        may_wait: bool = False,
    ) -> "Outcome":
        """Give back a payment that came in (or the one at this place), or a part of it; never more than came in, whoever refunds at the same time.

        `amount`: None is what is left of it; if that is nothing, the last refund comes back, with `settled_before`. `name`: your own for this
        part, such as "line-1". Under one name nothing is given back twice, however often this is called; without one there is one refund.
        `request`: the one that was paid, if this wallet does not know it (`expect`); a name needs it, so that nobody can guess it from the
        ledger. Of a payment without a request, members of the network can test guesses of a name: let it say nothing.
        Whom to pay back and how much came in is read from the payment's receipt; if the token gets none (protocol level 1), the books service is trusted.
        `may_wait`: if a rule objects, the refund is held for manual review and the call returns
        `Interim`. A held refund counts against the refundable amount.
        Raises `RefundTooLarge` if the amount exceeds what is left.
        """
        from tallystick.wallet.payment_requests.refunds import refund

        known = self.expect(request) if request is not None else None
        return await refund(
            cast("Settling", self), payment, amount, name, known, timeout_s, may_wait
        )

    async def request_status(
        self,
        request: PaymentRequest | str,
        *,
        receipts: bool = True,
        timeout_s: float | None = None,
    ) -> "RequestStatus":
        """Return the state of an order: open, processing, paid, refunding, refunded or expired.

        The result depends only on the ledger, so all workers get the same one, also after a restore
        of the application's database.

        Args:
            request: A request of this wallet's account, or its text.
            receipts: Whether to verify each payment against its receipt.
            timeout_s: How long to retry each lookup of a refund.

        Returns:
            The state, the paid, refunded and refundable amounts, and the request's payments.

        Raises:
            NotSent: The request belongs to another account or network.
            NotTaken: With NOT_READY, if the books service lags behind the ledger. Retry later.
            Unreachable: The books service or too many nodes do not respond.
            Untrusted: The books service listed a payment that its receipt does not prove.
        """
        from tallystick.wallet.payment_requests.status import request_status

        self._check_open()
        found = PaymentRequest.read(request) if isinstance(request, str) else request
        if found.chain != self.terms.chain:
            raise NotSent(RejectReason.WRONG_CHAIN, "the request is for another network")
        if found.payee != self.account:
            detail = (
                f"the request belongs to account {found.payee.hex()}; use a wallet of that account"
            )
            raise NotSent(RejectReason.BAD_FIELD, detail)
        return await request_status(cast("Settling", self), self.expect(found), receipts, timeout_s)

    def sign_badge(
        self,
        account: AccountId | str,
        name: str,
        *,
        until: Until = None,
        add_to: Badge | str | None = None,
    ) -> Badge:
        """Sign, as a bank, whose account this is; `str(badge)` is what its holder asks for money with. Check the name first: payers believe it.

        `until`: a year from now. `add_to`: the badge that a colleague has signed, where the bank's account needs several signatures.
        """
        before = Badge.read(add_to) if isinstance(add_to, str) else add_to
        with refusing():
            check_name(name)
            refuse_card_numbers([name], "a name")
            until_s = before.until_s if before else _seconds(until, BADGE_LASTS, self.now_ms())
            made = self._signed_badge(account_from(account), name, until_s)
            return made if before is None else joined(before, made)

    def _own_badge(self, until_s: int) -> Badge:
        """A bank's own, for requests of its root account."""
        bank = self._bank()
        if bank is None or self.account != self.terms.root_account(bank.id) or bank.threshold > 1:
            raise BadFile(
                "payers must see who asks: this account needs a badge of its bank",
                hint="Your bank makes one by `tallystick account badge ACCOUNT NAME`; pass its text as `badge`.",
            )
        return self._signed_badge(self.account, bank.name, until_s)

    def _signed_badge(self, account: AccountId, name: str, until_s: int) -> Badge:
        bank = self._bank()
        if bank is None or self.signer is None:
            raise BadFile(
                "only a bank signs badges: this key is no bank's root key of genesis",
                hint="A bank that has replaced its keys names its root account as well (--account).",
            )
        digest = badge_digest(self.digester, account, bank.id, name, until_s)
        bare = Badge(account, bank.id, name, until_s, (bytes(64),))
        # A signer that shows what it signs is given the badge.
        signature = self.signer.sign(digest, cast("Transaction", bare))
        return structs.replace(bare, signatures=(signature,))

    def _bank(self) -> ParticipantEntry | None:
        """Return the bank whose root account this wallet has, else the one whose key of genesis it signs with."""
        if self.signer is None:
            return None
        participants = self.network.genesis.participants
        for each in participants:
            if self.own_account == self.terms.root_account(each.id):
                return each
        return next((each for each in participants if self.signer.key in each.keys), None)


def _seconds(until: Until, lasts: timedelta, now_ms: int) -> int:
    """A moment that lies ahead, in seconds since 1970."""
    if until is None or isinstance(until, timedelta):
        found_s = now_ms // 1_000 + int((until or lasts).total_seconds())
    else:
        found_s = int(until.timestamp())
    if not now_ms // 1_000 < found_s <= TIME_S_MAX:
        raise NotSent(RejectReason.BAD_FIELD, "the end lies in the past, or too far ahead")
    return found_s
