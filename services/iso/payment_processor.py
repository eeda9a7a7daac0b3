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
from collections.abc import AsyncGenerator, Coroutine, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, tzinfo
from typing import Protocol

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.status_writer import Writer
from tallystick.network.iso20022.values import BankTransfer, CustomerTransfer, Return
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.proofs.uetr_ids import attempt_ids
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.books.database import Database
from tallystick.services.iso import store
from tallystick.services.iso.amounts import currency_of
from tallystick.services.iso.bank_codes import is_same_bank
from tallystick.services.iso.duplicate_check import (
    CONCURRENT_LOOKUPS_MAX,
    DuplicateCheck,
    EarlierTransaction,
)
from tallystick.services.iso.execution_dates import value_date
from tallystick.services.iso.file_claims import FileClaims
from tallystick.services.iso.interbank.sender import DeliveryFailure, OutboundPayment
from tallystick.services.iso.ledger_status import LedgerStatus
from tallystick.services.iso.message_ids import is_payment_message, key_of, key_of_other_content
from tallystick.services.iso.network_rules import QUEUES_LEVEL, NetworkRules
from tallystick.services.iso.pacs008_builder import pacs008_for_order
from tallystick.services.iso.payment_routes import Paid, Report, Route, Routing, Verdicts
from tallystick.services.iso.payment_signer import PaymentSigner, SigningTerms
from tallystick.services.iso.payment_status import (
    BANK_UNREACHABLE,
    OPEN,
    Verdict,
    refused,
)
from tallystick.services.iso.payment_submission import PaymentSubmitter
from tallystick.services.iso.queue_terms import NOT_DUE
from tallystick.services.iso.refusal_markers import Refusals
from tallystick.services.iso.returns import Returns
from tallystick.services.iso.screening import MessageScreening
from tallystick.services.iso.tables import State
from tallystick.services.iso.value_dates import ValueDates
from tallystick.wallet.client import Wallet


@dataclass(frozen=True, slots=True)
class RoutedPayment:
    """A payment that is about to be signed."""

    row: store.Row
    message: Message
    amount: Amount
    route: Route
    terms: SigningTerms
    root: bytes = ZERO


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
    rules: NetworkRules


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
        self._statuses = LedgerStatus(ledger.wallet, ledger.before, database, routing)
        self._submitter = PaymentSubmitter(
            ledger.wallet, ledger.before, ledger.refusals, self._statuses, database, give_up_ms
        )
        self._value_dates = ValueDates(ledger.rules, ledger.refusals, zone)
        self._handing = handing
        self._own_bank = bank
        self._by = by
        self._zone = zone
        self._screening = screening

    async def pay(self, payments: Sequence[Paid]) -> AsyncGenerator[Verdicts, None]:
        """Submit new payments, resubmit those that were signed earlier, and yield their statuses as
        they become known.

        The caller must pass a payment again later unless it has received a final status for it.
        """
        # Deadlines count from before the lookup, so the ledger still reserves any id used since.
        asked_ms = self._wallet.now_ms()
        used = await self._statuses.lookup(payments)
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
            used |= await self._value_dates.revoke_withdrawn(known, used, asked_ms)
            yield await self._known_statuses(known, used)
        if blocked := await self._ledger.claims.claim(fresh):
            yield blocked
        fresh = [it for it in fresh if it[0].number not in blocked]
        by_bank, refusals = await self._routed(fresh, asked_ms)
        reports = asyncio.Queue[Verdicts | None]()
        report = reports.put_nowait
        # Each bank's payments proceed on their own, so a slow bank delays no others.
        jobs = [self._pay_to(bank, some, asked_ms, report) for bank, some in by_bank.items()]
        jobs.append(self._refuse(refusals, asked_ms, report))
        jobs.append(self._submitter.submit(signed, report, is_repeat=True))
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
        used = await self._statuses.lookup([payment])
        return (await self._known_statuses([payment], used))[row.number] if used else None

    async def _known_statuses(
        self, payments: Sequence[Paid], used: Mapping[bytes, EarlierTransaction]
    ) -> Verdicts:
        """Return the statuses of payments whose ids are used on the ledger."""
        verdicts, now_ms = await self._statuses.verdicts(payments, used), self._wallet.now_ms()
        return {
            row.number: await self._value_dates.with_warning(message, verdicts[row.number], now_ms)
            for row, message in payments
        }

    async def accepts_early(self, message: Message) -> bool:
        """Return whether to accept a future-dated message, instead of rejecting its file.

        It is accepted if the ledger can queue it. It is also accepted if it may have been queued
        before, because the rejection would tell the sender that nothing was paid.

        Raises:
            OperationalError: The nodes cannot be reached, so neither is known.
        """
        ledger = self._ledger
        if (await ledger.rules.current()).level < QUEUES_LEVEL:
            return False
        if not is_payment_message(message):  # the summary of orders that have been accepted
            return True
        now_ms = self._wallet.now_ms()
        if await ledger.signing.terms_for(message, currency_of(message), now_ms) is not NOT_DUE:
            return True
        return await self._may_be_known(message)

    async def _may_be_known(self, message: Message) -> bool:
        """Return whether a message is stored, or its attempt's id is stored or used.

        Attempts that missed an earlier date are skipped, so that a later attempt's date is checked
        like a first one's.
        """
        before, first_id = self._ledger.before, key_of(message)
        if await self._database.read(store.found, [key_of_other_content(first_id, message)]):
            return True
        for id_ in attempt_ids(first_id):
            row = (await self._database.read(store.found, [id_])).get(id_)
            if row is not None and row.state is not State.ENDED:
                return True
            earlier = (await before.among([id_])).get(id_)
            if earlier is not None and earlier.is_unknown and row is None:
                why = earlier.verdict.text
                raise OperationalError(f"cannot check a future-dated payment: {why}")
            if earlier is None or not earlier.verdict.has_missed_date:
                return row is not None or earlier is not None
            missed_date = (await before.missed_dates([id_])).get(id_)
            if missed_date is None or value_date(message) <= missed_date:
                return True
        return True

    def _has_our_signature(self, raw: bytes) -> bool:
        """Return whether a stored transaction was signed with the gateway's current key."""
        signer = self._wallet.signer
        return signer is not None and any(it.key == signer.key for it in decode(raw).witnesses)

    async def _routed(
        self, fresh: Sequence[Paid], asked_ms: int
    ) -> tuple[dict[int, list[RoutedPayment]], list[tuple[Paid, Verdict]]]:
        """Return the payable messages grouped by the payee's bank, and the statuses of the
        others.
        """
        by_bank: dict[int, list[RoutedPayment]] = defaultdict(list)
        others = []
        for row, message, route, amount in await self._statuses.resolved(fresh):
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
                terms = await self._ledger.signing.terms_for(message, amount.currency, asked_ms)
                if isinstance(terms, SigningTerms):
                    by_bank[route.bank].append(RoutedPayment(row, message, amount, route, terms))
                    continue
                why = terms
            others.append(((row, message), why))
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
        report(await self._statuses.verdicts([paid for paid, _ in final], used))

    async def _pay_to(
        self, bank: int, sendings: Sequence[RoutedPayment], asked_ms: int, report: Report
    ) -> None:
        """Screen, send, sign, store and submit new payments to one bank."""
        ready, stopped = await self._reserved(sendings)
        until_ms = max(each.terms.until_ms for each in sendings)
        messages = [(each.row, each.message) for each in ready]
        await self._screening.screen_outgoing(self._wallet.account, messages, until_ms)
        if self._handing is not None and bank != self._own_bank and ready:
            roots = await self._hand(self._handing, bank, ready)
            handed = list(zip(ready, roots, strict=True))
            ready = [replace(each, root=root) for each, root in handed if isinstance(root, bytes)]
            stopped += [
                ((each.row, each.message), self._not_given(each.row, why))
                for each, why in handed
                if isinstance(why, DeliveryFailure)
            ]
        raws = await asyncio.to_thread(self._signed, ready)
        gone = await self._database.keep(store.sign, raws) if raws else set()
        signed = [
            (replace(each.row, signed=raws[each.row.number]), each.message)
            for each in ready
            if each.row.number not in gone
        ]
        await _run_all(
            [self._refuse(stopped, asked_ms, report), self._submitter.submit(signed, report)]
        )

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
        self, handing: PaymentMessageSender, bank: int, sendings: Sequence[RoutedPayment]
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
                each.terms.until_ms,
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
        if self._submitter.is_late(row):
            return refused(
                BANK_UNREACHABLE, f"The payee's bank could not be reached: {why.sentence}"
            )
        return Verdict(
            OPEN, None, f"The payee's bank has not accepted the message yet: {why.sentence}"
        )

    def _signed(self, sendings: Sequence[RoutedPayment]) -> dict[int, bytes]:
        """Sign payments, and return their bytes by row number."""
        sign = self._ledger.signing.sign
        return {
            it.row.number: sign(it.row.key, it.route.payee, it.amount, it.root, it.terms).raw
            for it in sendings
        }


async def _run_all(jobs: Sequence[Coroutine[object, object, None]]) -> None:
    """Run jobs concurrently until all finish, then raise the first error, if any."""
    for end in await asyncio.gather(*jobs, return_exceptions=True):
        if isinstance(end, BaseException):
            raise end


def _is_instructed_by(message: Message, by: Writer) -> bool:
    """Return whether this bank is the instructing agent, so that it never pays for another bank.

    If the two have no identifier in common, the sender is trusted.
    """
    content = message.content
    if not isinstance(content, CustomerTransfer | BankTransfer | Return):
        return True
    return is_same_bank(content.instructing, by.agent) is not False
