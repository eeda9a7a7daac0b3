"""Offers instant payments to other banks' gateways, and polls for the answers.

Each bank gets one envelope at a time, with all new offers and a poll for each unanswered one. The
connections are not shared with ordinary payments. `received_offers` is the other side.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from msgspec import structs

from tallystick.common.bounded_cache import BoundedCache
from tallystick.common.clock import unix_ms
from tallystick.services.iso.delivery.descriptor_store import DescriptorStore
from tallystick.services.iso.delivery.local_identity import LocalGateway
from tallystick.services.iso.delivery.sender import (
    RETRYABLE,
    DeliveryFailure,
    InterbankSender,
    OutboundPayment,
    SendResults,
    SentContents,
)
from tallystick.services.iso.interbank.envelope import OFFER, OFFER_POLL, Batch, Notice
from tallystick.services.iso.interbank.reply_kinds import ReplyKind
from tallystick.services.iso.messages import instant_terms
from tallystick.services.iso.messages.payment_status import BANK_UNREACHABLE, DUPLICATE_UETR
from tallystick.services.iso.scheduler import compute_poll_delay_s
from tallystick.services.iso.store.interbank_store import Row
from tallystick.services.personal_data.vault import Vault
from tallystick.services.runtime.retries import sleep_unless_stopped
from tallystick.services.sql.connections import Database

ROUND_S_MAX: Final = 7.0
"""Time after which every offer in an envelope has expired."""
POLLED_MAX: Final = 10_000
"""Number of offers that are remembered as stored by the other bank. Others are sent again."""


@dataclass(eq=False, slots=True)
class _OpenOffer:
    payment: OutboundPayment
    has_answer: asyncio.Event
    reply: Row | DeliveryFailure = DeliveryFailure(RETRYABLE, "its gateway has not responded")  # noqa: RUF009  # frozen

    @property
    def is_answered(self) -> bool:
        return isinstance(self.reply, Row) or self.reply.is_final

    @property
    def remaining_s(self) -> float:
        return (self.payment.until_ms - instant_terms.ANSWER_MARGIN_MS - unix_ms()) / 1_000


@dataclass(slots=True)
class _Peer:
    offers: set[_OpenOffer] = field(default_factory=set)
    has_new_offer: asyncio.Event = field(default_factory=asyncio.Event)
    task: asyncio.Task[None] | None = None


class OfferSender(InterbankSender):
    """Sends payments as offers. Their `until_ms` must be their deadlines."""

    def __init__(
        self, local: LocalGateway, descriptors: DescriptorStore, database: Database, vault: Vault
    ) -> None:
        super().__init__(local, descriptors, database, vault)
        self._peers = defaultdict[int, _Peer](_Peer)
        self._polled = BoundedCache[tuple[int, bytes, int], None](limit=POLLED_MAX)

    async def offer(
        self, bank: int, payments: Sequence[OutboundPayment]
    ) -> AsyncGenerator[SendResults, None]:
        """Yield, by id, each payment's acknowledgement or final failure as soon as it is known."""
        peer, has_answer = self._peers[bank], asyncio.Event()
        waiting = {_OpenOffer(payment, has_answer) for payment in payments}
        peer.offers |= waiting
        peer.has_new_offer.set()
        if (task := peer.task) is None or task.done():
            task = peer.task = asyncio.create_task(self._exchange(bank, peer))
        try:
            while waiting:
                await sleep_unless_stopped(min(item.remaining_s for item in waiting), has_answer)
                has_answer.clear()
                if task.done():
                    task.result()
                if ended := {item for item in waiting if item.is_answered or item.remaining_s <= 0}:
                    waiting -= ended
                    peer.offers -= ended
                    yield {item.payment.payment: _to_final_result(item.reply) for item in ended}
        finally:
            peer.offers -= waiting

    async def close(self) -> None:
        tasks = [peer.task for peer in self._peers.values() if peer.task and peer.task.cancel()]
        await asyncio.gather(*tasks, return_exceptions=True)
        await super().close()

    async def _exchange(self, bank: int, peer: _Peer) -> None:
        while offers := [item for item in peer.offers if not item.is_answered]:
            peer.has_new_offer.clear()
            offers.sort(key=lambda item: item.payment.until_ms)
            with suppress(TimeoutError):
                async with asyncio.timeout(ROUND_S_MAX):
                    replies = await self.send_payments(bank, [item.payment for item in offers])
                for item, reply in zip(offers, replies, strict=True):
                    item.reply = reply
                    if item.is_answered:
                        item.has_answer.set()
            bank_count = sum(bool(other.offers) for other in self._peers.values())
            delay_s = compute_poll_delay_s(bank_count, offers[0].remaining_s)
            await sleep_unless_stopped(delay_s, peer.has_new_offer)

    async def _send_batch(self, bank: int, batch: Batch, contents: SentContents) -> SendResults:
        """Send a poll in place of each message that the other bank has stored."""
        offers, polls = [], []
        for item in batch.payments:
            if (key := (bank, item.payment, hash(item.document))) in self._polled:
                self._polled.pop(key, None)
                polls.append(Notice(item.payment, item.payment, OFFER_POLL, b"-", None))
            else:
                offers.append(structs.replace(item, name=OFFER))
        results = await self._post_batch(bank, Batch(1, (*offers,), (*polls,)), batch, contents)
        for item in batch.payments:
            reply = results[item.payment]
            if isinstance(reply, DeliveryFailure) and reply.kind is ReplyKind.OFFER_STORED:
                self._polled.put((bank, item.payment, hash(item.document)), None)
        return results


def _to_final_result(reply: Row | DeliveryFailure) -> Row | DeliveryFailure:
    if isinstance(reply, Row) or reply.code == DUPLICATE_UETR:
        return reply
    if reply.kind in (ReplyKind.OFFER_STORED, ReplyKind.OFFER_DEFERRED):
        verdict = instant_terms.NO_ANSWER
        return DeliveryFailure(verdict.reason or "", verdict.text or "")
    if reply.is_final:
        code = instant_terms.normalize_refusal_code(reply.code)
        return DeliveryFailure(code, reply.message, is_reply=reply.is_reply)
    text = f"The payee's bank could not be reached: {reply.message}"
    return DeliveryFailure(BANK_UNREACHABLE, text)
