"""The steps in which an outgoing instant payment differs from an ordinary one.

It is offered before it is signed, and races with a marker once its deadline has passed. The clock
only decides when to send that marker. The transaction that takes the id decides the status.
"""

import asyncio
from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import dataclass

from tallystick.network.iso20022.messages import Message
from tallystick.services.iso.delivery.offer_sender import OfferSender
from tallystick.services.iso.messages import instant_terms
from tallystick.services.iso.metrics import GatewayMetrics
from tallystick.services.iso.payment.answer_groups import Answers, AnswerSource
from tallystick.services.iso.payment.payment_routes import PaymentWithRow, Report, StatusesByMessage
from tallystick.services.iso.payment.payment_submission import PaymentSubmitter
from tallystick.services.iso.payment.routed_payment import RoutedPayment
from tallystick.services.iso.store.instant_rows import has_instant_deadline
from tallystick.services.iso.store.message_store import MessageRow
from tallystick.wallet.core.signed_transaction import Signed


@dataclass(frozen=True, slots=True)
class InstantPayments:
    """One gateway's instant payments. Without `is_enabled`, new ones are rejected."""

    is_enabled: bool
    sender: OfferSender
    metrics: GatewayMetrics

    def is_instant(self, message: Message) -> bool:
        """Return whether a new message is paid as an instant payment."""
        return self.is_enabled and instant_terms.is_instant(message)

    def has_deadline(self, row: MessageRow, message: Message) -> bool:
        """Like `is_instant`. A signed payment keeps its form if the setting changes."""
        return has_instant_deadline(row, message, self.is_enabled)

    def count(
        self, payments: Sequence[PaymentWithRow], verdicts: StatusesByMessage, now_ms: int
    ) -> None:
        """Record how long the instant payments among these took to their final statuses."""
        for row, message in payments if self.is_enabled else ():
            verdict = verdicts.get(row.number)
            if verdict and verdict.is_final and self.is_instant(message):
                elapsed_s = max(0, now_ms - row.came_ms) / 1_000
                self.metrics.instant_s.labels(verdict.status).observe(elapsed_s)

    async def offer(self, payer: bytes, payments: Sequence[RoutedPayment]) -> AnswerSource:
        """Offer payments to one bank, and yield each as soon as it has its answer."""
        by_id = {payment.row.key: payment for payment in payments}
        outbound = [payment.to_outbound(payer, payment.message) for payment in payments]
        async with aclosing(self.sender.offer(payments[0].route.bank, outbound)) as answers:
            async for results in answers:
                yield Answers([by_id[id_] for id_ in results], results)

    async def submit(
        self,
        submitter: PaymentSubmitter,
        payments: Sequence[PaymentWithRow],
        report: Report,
        new: Sequence[Signed] = (),
    ) -> None:
        """Submit payments, and a marker for each instant one without an outcome at its deadline."""
        deadlines_ms = {
            row.number: instant_terms.read_deadline_ms(message) or 0
            for row, message in payments
            if self.has_deadline(row, message)
        }
        if not deadlines_ms:
            await submitter.submit(payments, report, new)
            return
        undecided = {payment[0].number: payment for payment in payments}

        def report_once(verdicts: StatusesByMessage) -> None:
            report({number: verdicts[number] for number in verdicts if number in undecided})
            for number in (number for number in verdicts if verdicts[number].is_final):
                undecided.pop(number, None)
                deadlines_ms.pop(number, None)

        task = asyncio.create_task(submitter.submit(payments, report_once, new))
        now_ms = submitter.wallet.now_ms
        try:
            while deadlines_ms and not task.done():
                await asyncio.wait([task], timeout=(min(deadlines_ms.values()) - now_ms()) / 1_000)
                numbers = [number for number in deadlines_ms if deadlines_ms[number] <= now_ms()]
                if late := [undecided[number] for number in numbers]:
                    for row, _ in late:
                        del deadlines_ms[row.number]
                    refusals = {row.key: instant_terms.NOT_SETTLED for row, _ in late}
                    used = await submitter.refusals.reject_unused_ids(refusals)
                    report_once(await submitter.statuses.resolve_statuses(late, used))
            if undecided:
                await task
        finally:
            task.cancel()
