"""A gateway that does not respond holds up neither the caller nor messages to other banks."""

import asyncio

import pytest

from tallystick.services.iso.interbank import handovers
from tallystick.services.iso.interbank.handovers import Handovers
from tallystick.services.iso.interbank.sender import (
    DeliveryFailure,
    OutboundNotice,
    OutboundPayment,
)

SLOW, QUICK = 2, 3


class Banks:
    """A fake for `InterbankSender`. The bank `SLOW` responds only after `responds` is set."""

    def __init__(self) -> None:
        self.responds = asyncio.Event()
        self.called: list[int] = []

    async def hand_over(self, bank, messages):
        self.called.append(bank)
        if bank == SLOW:
            await self.responds.wait()
        return [b"root"] * len(messages)

    tell = hand_over


@pytest.fixture(autouse=True)
def _no_waiting(monkeypatch):
    monkeypatch.setattr(handovers, "WAIT_PER_MESSAGE_S", 0)


def payment(id_: bytes, payee: bytes = b"payee") -> list[OutboundPayment]:
    return [OutboundPayment(id_, b"payer", payee, "EUR", 1, 0, None)]


def is_postponed(results) -> bool:
    (result,) = results
    return isinstance(result, DeliveryFailure) and not result.is_final


async def test_a_slow_call_continues_and_its_result_is_used_later():
    banks = Banks()
    calls = Handovers(banks, wait_s=0)
    assert is_postponed(await calls.hand_over(SLOW, payment(b"1")))
    assert is_postponed(await calls.hand_over(SLOW, payment(b"2")))
    assert await calls.hand_over(QUICK, payment(b"3")) == [b"root"]
    banks.responds.set()
    await asyncio.wait(calls._payments.running)
    assert await calls.hand_over(SLOW, payment(b"1")) == [b"root"]
    assert banks.called == [SLOW, QUICK]


async def test_a_result_is_not_used_for_another_payee():
    banks = Banks()
    calls = Handovers(banks, wait_s=0)
    await calls.hand_over(SLOW, payment(b"1"))
    banks.responds.set()
    await asyncio.wait(calls._payments.running)
    await calls.hand_over(SLOW, payment(b"1", payee=b"another"))
    assert banks.called == [SLOW, SLOW]


async def test_a_recall_does_not_wait_either_and_closing_ends_the_call():
    calls = Handovers(Banks(), wait_s=0)
    assert is_postponed(await calls.tell(SLOW, [OutboundNotice(b"1", b"about", None)]))
    (running,) = calls._notices.running
    await calls.close()
    assert running.cancelled()
