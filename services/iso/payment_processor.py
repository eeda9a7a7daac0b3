"""Executes ISO 20022 payment messages. It finds the payee's account and sends the message to the
payee's bank, then signs, stores and submits the ledger payment.

Every final status (`Verdict`) is read from the transaction that has the payment's id on the ledger:
either the payment itself, or the marker with which the gateway rejected it (`refusal_markers`). The
ledger allows one transaction per id, so no restart or database restore can produce a second,
different status.

A payment is signed only after the payee's bank has stored its message, and submitted only after its
signed bytes are in the database.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, tzinfo
from typing import Final, Protocol

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.status_writer import Writer
from tallystick.network.iso20022.values import Agent, BankTransfer, CustomerTransfer, Return
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import OperationalError, broken
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import MovesMoney
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.books.database import Database
from tallystick.services.iso import store
from tallystick.services.iso.amounts import amount_of
from tallystick.services.iso.bank_codes import is_same_bank
from tallystick.services.iso.duplicate_check import (
    CONCURRENT_LOOKUPS_MAX,
    DuplicateCheck,
    EarlierTransaction,
    status_for_outcome,
)
from tallystick.services.iso.file_claims import FileClaims
from tallystick.services.iso.interbank.sender import DeliveryFailure, OutboundPayment
from tallystick.services.iso.message_ids import keys_of
from tallystick.services.iso.pacs008_builder import pacs008_for_order
from tallystick.services.iso.payment_lookup import Booked
from tallystick.services.iso.payment_signer import PaymentSigner
from tallystick.services.iso.payment_status import (
    BANK_UNREACHABLE,
    HELD,
    OPEN,
    OTHER_CONTENT,
    REJECTED,
    SETTLED,
    TOO_LATE,
    UNKNOWN_CURRENCY,
    Verdict,
    refusal_in,
    refused,
)
from tallystick.services.iso.refusal_markers import Refusals
from tallystick.services.iso.returns import Returns
from tallystick.services.iso.screening import MessageScreening
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import Expired, ReceiptOutcome, Rejected
from tallystick.wallet.core.signed_transaction import Signed, unseal
from tallystick.wallet.errors import NotAccepted, WalletError

SUBMIT_TIMEOUT_S: Final = 30.0
"""How long one submission waits for outcomes. Payments without one are retried later."""
REPORT_INTERVAL_S: Final = 0.5
"""Interval at which known outcomes are reported while others are still pending."""

Paid = tuple[store.Row, Message]
Verdicts = dict[int, Verdict]
"""Payment statuses by row number."""
Report = Callable[[Verdicts], None]

_NOT_AUTHORISED: Final = (RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS)
"""A transaction that is rejected for one of these reasons does not use its id."""


@dataclass(frozen=True, slots=True)
class Route:
    """The destination of a payment: a ledger account and its bank."""

    payee: AccountId
    bank: int
    """The payee's bank, which is this bank for an internal payment."""
    instructed: Agent | None = None
    """For a customer's order, the bank that is paid."""
    creditor_agent: Agent | None = None
    """The payee's bank according to the directory, for a customer's order that does not name it."""
    original: Booked | None = None
    """For a return, the payment that is returned."""


@dataclass(frozen=True, slots=True)
class RoutedPayment:
    """A payment that is about to be signed."""

    row: store.Row
    message: Message
    amount: Amount
    route: Route
    root: bytes = ZERO


class Routing(Protocol):
    """Determines the destination of payments."""

    async def routes(self, messages: Sequence[Message]) -> list[Route | Verdict]:
        """Return each payment's route, or the status that explains why it has none."""
        ...


class PaymentMessageSender(Protocol):
    """Sends payment messages to other banks' gateways. See `InterbankSender.hand_over`."""

    async def hand_over(
        self, bank: int, payments: Sequence[OutboundPayment]
    ) -> list[bytes | DeliveryFailure]: ...


@dataclass(frozen=True, slots=True)
class Ledger:
    """The ledger operations that the payment processor depends on."""

    wallet: Wallet
    before: DuplicateCheck
    refusals: Refusals
    returns: Returns
    signing: PaymentSigner
    claims: FileClaims


class PaymentProcessor:
    """Executes ISO 20022 payment messages as ledger payments from one account."""

    def __init__(
        self,
        ledger: Ledger,
        database: Database,
        routing: Routing,
        handing: PaymentMessageSender | None,
        bank: int,
        by: Writer,
        zone: tzinfo,
        give_up_ms: int,
        screening: MessageScreening,
    ) -> None:
        """Set up payment processing for one bank.

        Args:
            handing: None if messages are not sent to other banks.
            bank: The bank's participant id.
            by: The identifiers of the bank in the messages that it writes.
            zone: The time zone in which the network's days begin.
            give_up_ms: The age at which a payment that has not reached the ledger is rejected.
        """
        self._ledger = ledger
        self._wallet = ledger.wallet
        self._database = database
        self._routing = routing
        self._handing = handing
        self._own_bank = bank
        self._by = by
        self._zone = zone
        self._give_up_ms = give_up_ms
        self._screening = screening

    async def pay(self, payments: Sequence[Paid]) -> AsyncGenerator[Verdicts, None]:
        """Submit new payments, resubmit those that were signed earlier, and yield their statuses as
        they become known.

        The caller must pass a payment again later unless it has received a final status for it.
        """
        # Deadlines count from before the lookup, so the ledger still reserves any id used since.
        asked_ms = self._wallet.now_ms()
        used = await self._lookup(payments)
        known, fresh, signed = [], [], []
        for row, message in payments:
            earlier = used.get(row.key)
            if earlier is not None and not (earlier.is_unknown and row.signed):
                known.append((row, message))
            elif row.signed is None:
                fresh.append((row, message))
            elif earlier is None and not self._has_our_signature(row.signed):
                await self._database.keep(store.unsign, row.number, row.signed, asked_ms)
                fresh.append((replace(row, signed=None), message))
            else:
                signed.append((row, message))
        if known:
            yield await self._verdicts(known, used)
        if blocked := await self._ledger.claims.claim(fresh):
            yield blocked
        by_bank, refusals = await self._routed([it for it in fresh if it[0].number not in blocked])
        reports = asyncio.Queue[Verdicts | None]()
        report = reports.put_nowait
        # Each bank's payments proceed on their own, so a slow bank delays no others.
        jobs = [self._pay_to(bank, some, asked_ms, report) for bank, some in by_bank.items()]
        jobs.append(self._refuse(refusals, asked_ms, report))
        jobs.append(self._submit(signed, report, is_repeat=True))
        running = asyncio.create_task(_run_all(jobs))
        running.add_done_callback(lambda _: reports.put_nowait(None))
        try:
            while (verdicts := await reports.get()) is not None:
                yield verdicts
            running.result()
        finally:
            running.cancel()

    async def status(self, payment: Paid) -> Verdict | None:
        """Return a payment's status on the ledger, or None if its id is unused."""
        row, _ = payment
        used = await self._lookup([payment])
        return (await self._verdicts([payment], used))[row.number] if used else None

    async def close_ids(self, refusals: Mapping[bytes, Verdict]) -> set[bytes]:
        """Record a rejection on the ledger for each payment id that is still unused, so that it can
        never be paid. Return the ids that are now known to be used.
        """
        used = await self._ledger.refusals.refuse(refusals)
        return {id_ for id_, earlier in used.items() if not earlier.is_unknown}

    async def _lookup(self, payments: Sequence[Paid]) -> dict[bytes, EarlierTransaction]:
        """Look up the ledger transactions that have already used these payments' ids, and return
        them by each payment's database key.

        Earlier releases derived another id from an order without a UETR. That id counts too, unless
        the database has a message under it, which is then a different order.
        """
        aliases = {
            (row.key, alias)
            for row, message in payments
            if message.order
            for alias in keys_of(message)
            if alias != row.key
        }
        others = {alias for _, alias in aliases}
        if others:
            others -= (await self._database.read(store.found, others)).keys()
        keys = {row.key for row, _ in payments}
        found = await self._ledger.before.among([*keys, *others])
        used = {key: found[key] for key in keys if key in found}
        for key, alias in aliases:
            is_open = key not in used or used[key].verdict.status == REJECTED
            if is_open and alias in others and alias in found:
                used[key] = found[alias]
        return used

    def _has_our_signature(self, raw: bytes) -> bool:
        """Return whether a stored transaction was signed with the gateway's current key."""
        signer = self._wallet.signer
        return signer is not None and any(it.key == signer.key for it in decode(raw).witnesses)

    async def _verdicts(
        self, payments: Sequence[Paid], used: Mapping[bytes, EarlierTransaction]
    ) -> Verdicts:
        """Determine the status of each payment from the ledger transaction that has already used
        its id.
        """
        verdicts: Verdicts = {}
        unsigned = []
        for row, message in payments:
            earlier = used[row.key]
            if earlier.is_unknown or refusal_in(earlier.note):
                verdicts[row.number] = earlier.verdict
            elif row.signed is not None:
                verdicts[row.number] = _status_from_earlier(earlier, *_money_in(row.signed))
            else:
                unsigned.append((row, message))
        for row, _, route, amount in await self._resolved(unsigned):
            payee = route.payee if isinstance(route, Route) else None
            verdicts[row.number] = _status_from_earlier(used[row.key], amount, payee)
        return verdicts

    async def _resolved(
        self, payments: Sequence[Paid]
    ) -> list[tuple[store.Row, Message, Route | Verdict, Amount | Verdict]]:
        """Return each payment with its destination account and its amount in the ledger's minor
        units. If a currency is unknown, the ledger's asset list is reloaded first.
        """
        if not payments:
            return []
        wallet, messages = self._wallet, [message for _, message in payments]
        amounts = [amount_of(message, wallet.terms.exponents) for message in messages]
        if any(isinstance(it, Verdict) and it.reason == UNKNOWN_CURRENCY for it in amounts):
            try:
                await wallet.learn_assets()
            except WalletError as error:
                raise OperationalError(
                    f"cannot read the list of assets (currencies) from the ledger: {error.sentence}"
                ) from None
            amounts = [amount_of(message, wallet.terms.exponents) for message in messages]
        routes = await self._routing.routes(messages)
        return list(zip((row for row, _ in payments), messages, routes, amounts, strict=True))

    async def _routed(
        self, fresh: Sequence[Paid]
    ) -> tuple[dict[int, list[RoutedPayment]], list[tuple[Paid, Verdict]]]:
        """Return the payable messages grouped by the payee's bank, and the statuses of the
        others.
        """
        by_bank: dict[int, list[RoutedPayment]] = defaultdict(list)
        others = []
        for row, message, route, amount in await self._resolved(fresh):
            if not _is_instructed_by(message, self._by):
                why = refused(
                    "AGNT",
                    "InstgAgt is another bank. This gateway pays only its own bank's instructions.",
                )
            elif isinstance(route, Verdict):
                why = route
            elif isinstance(amount, Verdict):
                why = amount
            elif route.payee == self._wallet.account:
                why = refused("AC03", RejectReason.SAME_ACCOUNT.sentence)
            else:
                by_bank[route.bank].append(RoutedPayment(row, message, amount, route))
                continue
            others.append(((row, message), why))
        if by_bank:
            await self._ledger.signing.check_level()
        return by_bank, others

    async def _refuse(
        self, stopped: Sequence[tuple[Paid, Verdict]], asked_ms: int, report: Report
    ) -> None:
        """Report why payments were not made. A final rejection is first recorded on the ledger."""
        report({row.number: why for (row, _), why in stopped if not why.is_final})
        final = [(paid, why) for paid, why in stopped if why.is_final]
        used = await self._ledger.refusals.record(
            {row.key: why for (row, _), why in final}, asked_ms
        )
        report(await self._verdicts([paid for paid, _ in final], used))

    async def _pay_to(
        self, bank: int, sendings: Sequence[RoutedPayment], asked_ms: int, report: Report
    ) -> None:
        """Screen, send, sign, store and submit new payments to one bank."""
        ready, stopped = await self._reserved(sendings)
        until_ms = asked_ms + self._ledger.signing.validity_ms
        messages = [(each.row, each.message) for each in ready]
        await self._screening.screen_outgoing(self._wallet.account, messages, until_ms)
        if self._handing is not None and bank != self._own_bank and ready:
            roots = await self._hand(self._handing, bank, ready, until_ms)
            handed = list(zip(ready, roots, strict=True))
            ready = [replace(each, root=root) for each, root in handed if isinstance(root, bytes)]
            stopped += [
                ((each.row, each.message), self._not_given(each.row, why))
                for each, why in handed
                if isinstance(why, DeliveryFailure)
            ]
        raws = await asyncio.to_thread(self._signed, ready, asked_ms)
        gone = await self._database.keep(store.sign, raws) if raws else set()
        signed = [
            (replace(each.row, signed=raws[each.row.number]), each.message)
            for each in ready
            if each.row.number not in gone
        ]
        await _run_all([self._refuse(stopped, asked_ms, report), self._submit(signed, report)])

    async def _reserved(
        self, sendings: Sequence[RoutedPayment]
    ) -> tuple[list[RoutedPayment], list[tuple[Paid, Verdict]]]:
        """Reserve the amount of each payment return (pacs.004) against its original payment. Return
        the payments that may proceed, and the blocked returns with their statuses.
        """
        ready = [each for each in sendings if each.route.original is None]
        returns = [(each, each.route.original) for each in sendings if each.route.original]
        stopped = []
        for at in range(0, len(returns), CONCURRENT_LOOKUPS_MAX):
            some = returns[at : at + CONCURRENT_LOOKUPS_MAX]
            reserve = self._ledger.returns.reserve
            ends = await asyncio.gather(*(reserve(it.row.key, of, it.amount) for it, of in some))
            for (each, _), why in zip(some, ends, strict=True):
                if why is None:
                    ready.append(each)
                else:
                    stopped.append(((each.row, each.message), why))
        return ready, stopped

    async def _hand(
        self,
        handing: PaymentMessageSender,
        bank: int,
        sendings: Sequence[RoutedPayment],
        until_ms: int,
    ) -> list[bytes | DeliveryFailure]:
        """Send the payments' ISO 20022 messages to the payee's bank. For each, return the hash
        commitment to include in the ledger payment, or why delivery failed.
        """
        messages = await asyncio.to_thread(self._between_banks, sendings)
        handed = [
            OutboundPayment(
                each.row.key,
                self._wallet.account,
                each.route.payee,
                each.amount.currency,
                each.amount.minor,
                until_ms,
                message,
            )
            for each, message in zip(sendings, messages, strict=True)
            if isinstance(message, Message)
        ]
        roots = iter(await handing.hand_over(bank, handed))
        return [each if isinstance(each, DeliveryFailure) else next(roots) for each in messages]

    def _between_banks(self, sendings: Sequence[RoutedPayment]) -> list[Message | DeliveryFailure]:
        """Return the interbank message for each payment, converting customer orders to pacs.008."""
        found: list[Message | DeliveryFailure] = []
        for each in sendings:
            message: Message | DeliveryFailure = each.message
            if each.message.order:
                came = datetime.fromtimestamp(each.row.came_ms / 1_000, self._zone)
                agents = each.route.instructed, each.route.creditor_agent
                message = pacs008_for_order(each.message, self._by, each.row.key, came, *agents)
            found.append(message)
        return found

    def _not_given(self, row: store.Row, why: DeliveryFailure) -> Verdict:
        """Return the status of a payment whose message was not delivered to the payee's bank."""
        if why.is_final:
            return refused(why.code, why.sentence)
        if self._is_late(row):
            return refused(
                BANK_UNREACHABLE, f"The payee's bank could not be reached: {why.sentence}"
            )
        return Verdict(
            OPEN, None, f"The payee's bank has not accepted the message yet: {why.sentence}"
        )

    def _signed(self, sendings: Sequence[RoutedPayment], now_ms: int) -> dict[int, bytes]:
        """Sign payments, and return their bytes by row number."""
        sign = self._ledger.signing.sign
        return {
            it.row.number: sign(it.row.key, it.route.payee, it.amount, it.root, now_ms).raw
            for it in sendings
        }

    async def _submit(
        self, payments: Sequence[Paid], report: Report, is_repeat: bool = False
    ) -> None:
        """Submit stored, signed payments, and report each outcome as soon as it is known."""
        if not payments:
            return
        signed = await asyncio.to_thread(self._unsealed, payments)
        ends: dict[int, ReceiptOutcome | WalletError] = {}
        sending = asyncio.create_task(
            self._wallet.submit_many(
                signed,
                sent_before=frozenset(range(len(signed)) if is_repeat else ()),
                timeout_s=SUBMIT_TIMEOUT_S,
                ended=ends.__setitem__,
                wait="ordered",
            )
        )
        try:
            while ends or not sending.done():
                await asyncio.wait([sending], timeout=REPORT_INTERVAL_S)
                some = [(payments[position], end) for position, end in ends.items()]
                ends.clear()
                report(await self._outcomes(some))
            sending.result()
        finally:
            sending.cancel()

    def _unsealed(self, payments: Sequence[Paid]) -> list[Signed]:
        return [unseal(row.signed or b"", self._wallet.digester) for row, _ in payments]

    async def _outcomes(
        self, ends: Sequence[tuple[Paid, ReceiptOutcome | WalletError]]
    ) -> Verdicts:
        """Convert the results of submitted transactions to payment statuses."""
        verdicts: Verdicts = {}
        taken, abandoned = [], []
        for paid, end in ends:
            row, _ = paid
            reason = end.reason if isinstance(end, Rejected) else None
            is_void = reason in _NOT_AUTHORISED or (isinstance(end, Expired) and not end.receipt)
            if (is_void or isinstance(end, NotAccepted)) and self._is_late(row):
                abandoned.append(paid)
            elif isinstance(end, Held):
                verdicts[row.number] = HELD
            elif isinstance(end, WalletError):
                text = f"The outcome is not known yet: {end.sentence}"
                verdicts[row.number] = Verdict(OPEN, None, text)
            elif is_void:
                now_ms = self._wallet.now_ms()
                await self._database.keep(store.unsign, row.number, row.signed or b"", now_ms)
                text = (
                    "The ledger did not execute the payment. It will be signed and submitted again."
                )
                verdicts[row.number] = Verdict(OPEN, None, text)
            elif reason is RejectReason.ID_TAKEN:
                taken.append(paid)
            else:
                verdicts[row.number] = status_for_outcome(end)
        too_late = refused(TOO_LATE, "The payment did not reach the ledger in time.")
        used = await self._ledger.refusals.refuse({row.key: too_late for row, _ in abandoned})
        used |= await self._ledger.before.among([row.key for row, _ in taken])
        shown = [paid for paid in (*abandoned, *taken) if paid[0].key in used]
        return verdicts | await self._verdicts(shown, used)

    def _is_late(self, row: store.Row) -> bool:
        return self._wallet.now_ms() - row.came_ms > self._give_up_ms


async def _run_all(jobs: Sequence[Coroutine[object, object, None]]) -> None:
    """Run jobs concurrently until all finish, then raise the first error, if any."""
    for end in await asyncio.gather(*jobs, return_exceptions=True):
        if isinstance(end, BaseException):
            raise end


def _money_in(raw: bytes) -> tuple[Amount, bytes]:
    """Return the amount and the payee of a signed payment."""
    signed = decode(raw)
    if not isinstance(signed, MovesMoney):
        broken("the store holds signed bytes that are not a payment")
    return Amount(signed.asset, signed.amount_minor), signed.creditor


def _status_from_earlier(
    earlier: EarlierTransaction, amount: Amount | Verdict, payee: bytes | None
) -> Verdict:
    """Return the status to report for a message whose payment id an earlier ledger payment has
    already used.

    The payee directory may have changed since, so a different payee does not prove that it was a
    different payment.
    """
    if not earlier.verdict.is_final:
        return earlier.verdict
    asked = None if isinstance(amount, Verdict) else (amount.currency, amount.minor)
    if asked != (earlier.asset, earlier.amount_minor):
        return refused(
            OTHER_CONTENT,
            "This UETR was already used for a different payment, which is not affected.",
        )
    if payee == earlier.payee or earlier.verdict.status != SETTLED:
        return earlier.verdict
    account = (earlier.payee or b"").hex()
    text = (
        f"Do not pay again: this UETR and amount have settled to {account}. The payee directory "
        "does not list that account for this payee."
    )
    return Verdict(OPEN, None, text)


def _is_instructed_by(message: Message, by: Writer) -> bool:
    """Return whether this bank is the instructing agent, so that it never pays for another bank.

    If the two have no identifier in common, the sender is trusted.
    """
    content = message.content
    if not isinstance(content, CustomerTransfer | BankTransfer | Return):
        return True
    return is_same_bank(content.instructing, by.agent) is not False
