"""Makes payments between the real bank and the stand-ins, and measures each run."""

import asyncio
import random
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from pathlib import Path
from statistics import fmean

from msgspec import structs

from benches import screened_network
from benches.end_to_end import AMOUNT_MINOR, send_at_rate
from benches.many_banks.cpu_limits import limit_cpu
from benches.many_banks.hub import REFUSED, RETRY_S, SETTLED, Hub, open_pool, read_uetr
from benches.many_banks.real_bank import NAME, RealBank
from benches.many_banks.stand_in import StandIn
from benches.measurement import percentile, run_concurrently
from benches.payment_hubs import (
    POLL_S,
    ConnectionPool,
    GatewayAddress,
    generate_new_payments,
    make_instant,
    open_session,
)
from benches.runner import Result, log_progress
from localnet.errors import ScriptError
from localnet.gateway import BICS
from localnet.network import find_free_ports, get_first_port
from localnet.process_usage import list_children
from localnet.waiting import TIMEOUT_S
from tallystick.network.iso20022.known_shapes import ShapeCache
from tallystick.network.iso20022.messages import Message, read
from tallystick.services.iso.commands import open_gateway_admin
from tallystick.services.iso.config import load_config
from tallystick.services.iso.interbank.gateway_descriptor import decode_descriptor

DELAYS_S = (0.01, 0.05)
"""The range of the stand-ins' response times. The first has the mean."""
SLOW_S = 3.0
FAULTY_INTERVAL = 20
"""A faulty bank also gets every such payment, so that a short run cannot miss it."""
OUTBOX_PAUSE_S = 0.5
"""The hub's pause between two fetches while it expects no incoming payment."""


@dataclass(frozen=True, slots=True)
class Load:
    """The payments of one run."""

    banks: int
    payments: int
    """Their number, or at a fixed rate the most that the gateway can accept."""
    in_flight: int
    """The incomplete payments, or at a fixed rate the connections, of each gateway."""
    is_incoming: bool = False
    is_instant: bool = False
    per_s: float = 0
    """A fixed rate for `seconds`, at which no refused payment is retried."""
    seconds: float = 0
    fault: str = ""
    """Whether the first stand-in is `slow` or `dead`. Its payments are then not measured."""
    limited: str = ""
    """The service of which each process gets only `share` of a core."""
    share: float = 1.0


@dataclass(slots=True)
class _Run:
    load: Load
    latencies_s: list[float] = field(default_factory=list)
    submitted: int = 0
    refused: int = 0
    timed_out: int = 0


class Traffic:
    """The hub and the stand-ins, which share this process."""

    def __init__(
        self, bank: RealBank, hub: Hub, stand_ins: Sequence[StandIn], cgroup_root: Path
    ) -> None:
        self.bank = bank
        self.credited_minor = 0
        self._hub = hub
        self._stand_ins = stand_ins
        self._cgroup_root = cgroup_root
        self._bics = list(bank.peer_bics.values())
        self._account = bank.services.gateway.account
        descriptor_file = load_config(bank.services.gateway.config).card
        self._descriptor = decode_descriptor(descriptor_file.read_bytes())
        self._messages = generate_new_payments(bank.names)
        self._prepared = deque[str]()
        self._shapes = ShapeCache()
        self._rng = random.Random(1)

    async def measure(self, load: Load) -> Result:
        """Return a run's figures. Its CPU time includes the work after the last payment."""
        bank, run = self.bank, _Run(load)
        self._prepared.extend(islice(self._messages, max(0, load.payments - len(self._prepared))))
        async with self._set_up_run(load) as pool:
            height, envelopes = bank.fetch_height(), self._count_envelopes()
            before_s, own_before_s = screened_network.read_cpu_s(bank.pids), time.process_time()
            started_s = time.monotonic()
            await (self._receive_all(run) if load.is_incoming else self._pay_all(run, pool))
            paid_s = time.monotonic() - started_s
            await self._hub.wait_for_all_messages()
            notified_s = time.monotonic() - started_s
            blocks = bank.fetch_height() - height
        await asyncio.to_thread(bank.services.wait_for_fraud_service)
        if not (count := len(run.latencies_s)):
            raise ScriptError("no payment settled")
        cpu_ms = screened_network.compute_cpu_ms(bank.pids, before_s, count)
        validator_ms = fmean(cpu_ms.pop(name) for name in bank.network.members)
        cpu_ms = {name.removeprefix(f"{NAME} "): value for name, value in cpu_ms.items()}
        cpu_ms["validator"] = round(validator_ms, 2)
        cpu_ms["hub and stand-ins"] = round(1_000 * (time.process_time() - own_before_s) / count, 2)
        result = {
            "per_s": round(count / paid_s, 1),
            "notified_per_s": round(count / notified_s, 1),
            "p50_ms": round(1_000 * percentile(run.latencies_s, 50)),
            "p99_ms": round(1_000 * percentile(run.latencies_s, 99)),
            "settled": count,
            "refused": run.refused,
            "timed_out": run.timed_out,
            "blocks": blocks,
            "envelopes": self._count_envelopes() - envelopes,
            "cpu_ms": cpu_ms,
        }
        log_progress(f"{load.banks} counterparties: {result}")
        return result

    @asynccontextmanager
    async def _set_up_run(self, load: Load) -> AsyncIterator[ConnectionPool]:
        gateways, stopping = self.bank.gateways, asyncio.Event()
        is_prompt = load.is_incoming and (load.is_instant or load.per_s)
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(asyncio.timeout(load.seconds + 5 * TIMEOUT_S))
            size = 0 if load.is_incoming else load.in_flight
            pool = await stack.enter_async_context(open_pool(gateways, size))
            for name, pid in self.bank.pids.items():
                if load.limited and load.limited in name:
                    for process in pid, *list_children(pid):
                        stack.enter_context(limit_cpu(self._cgroup_root, process, load.share))
            group = await stack.enter_async_context(asyncio.TaskGroup())
            for gateway in gateways:
                pause_s = POLL_S if is_prompt else OUTBOX_PAUSE_S
                group.create_task(self._hub.consume_outbox(gateway, pause_s, stopping))
            if load.fault:
                group.create_task(self._disrupt_first_bank(load))
            yield pool
            stopping.set()

    async def _disrupt_first_bank(self, load: Load) -> None:
        stand_in = self._stand_ins[0]
        usual_s, stand_in.delay_s = stand_in.delay_s, SLOW_S
        if load.fault == "dead":
            stand_in.is_responding.clear()
        await asyncio.sleep(load.seconds + 1)
        stand_in.delay_s = usual_s
        stand_in.is_responding.set()

    def _count_envelopes(self) -> int:
        return sum(stand_in.envelope_count for stand_in in self._stand_ins)

    async def _pay_all(self, run: _Run, pool: ConnectionPool) -> None:
        async def pay_until_accepted(*_: int) -> None:
            while not await self._pay(run, pool):
                await asyncio.sleep(RETRY_S)

        if run.load.per_s:
            await send_at_rate(partial(self._pay, run, pool), run.load.per_s, run.load.seconds)
        else:
            await run_concurrently(pay_until_accepted, run.load.payments, pool.qsize())

    async def _pay(self, run: _Run, pool: ConnectionPool) -> bool:
        """Pay a random stand-in, and return whether the gateway accepted the request."""
        index, started_s = self._rng.randrange(run.load.banks), time.monotonic()
        if run.load.fault and not run.submitted % FAULTY_INTERVAL:
            index = 0
        run.submitted += 1
        template = self._take_message()
        status = await self._hub.pay(pool, self._address_message(template, index, run.load))
        is_measured = index > 0 or not run.load.fault
        if status == REFUSED:
            run.refused += 1
            self._prepared.append(template)
        elif status == SETTLED:
            self.credited_minor -= AMOUNT_MINOR
            if is_measured:
                run.latencies_s.append(time.monotonic() - started_s)
        elif not run.load.is_instant:
            raise ScriptError(f"the clean payment {read_uetr(template)} has the status {status}")
        elif is_measured:
            run.timed_out += 1
        return status != REFUSED

    async def _receive_all(self, run: _Run) -> None:
        """At full load, each stand-in keeps two envelopes in progress at each gateway."""
        load, senders = run.load, 2 * run.load.banks * len(self.bank.gateways)
        async with asyncio.TaskGroup() as deliveries:
            receive = partial(self._receive, run, deliveries)
            if load.per_s:
                await send_at_rate(
                    lambda: receive(self._rng.randrange(load.banks), 1), load.per_s, load.seconds
                )
            else:
                size = max(1, load.in_flight * len(self.bank.gateways) // senders)
                count = max(1, load.payments // size)
                await run_concurrently(lambda task, _: receive(task, size), count, senders)

    async def _receive(
        self, run: _Run, deliveries: asyncio.TaskGroup, sender: int, count: int
    ) -> None:
        async def record_latency(delivery: Awaitable[object]) -> None:
            await delivery
            run.latencies_s.append(time.monotonic() - started_s)

        turn, index = divmod(sender, run.load.banks)
        started_s, messages = time.monotonic(), list[Message]()
        for _ in range(count):
            text = self._address_message(self._take_message(), index, run.load)
            messages += read([text.encode()], shapes=self._shapes)
            delivery = self._hub.expect_payment(read_uetr(text), run.load.is_instant)
            deliveries.create_task(record_latency(delivery))
        gateway = self.bank.gateways[turn % len(self.bank.gateways)]
        descriptor = structs.replace(self._descriptor, url=gateway.url)
        await self._stand_ins[index].pay(descriptor, self._account, messages)
        self.credited_minor += count * AMOUNT_MINOR

    def _take_message(self) -> str:
        return self._prepared.popleft() if self._prepared else next(self._messages)

    def _address_message(self, template: str, index: int, load: Load) -> str:
        """Turn a payment from the real bank to bank-b into one to or from a stand-in."""
        own, peer = BICS[NAME], self._bics[index]
        payer, payee = (peer, own) if load.is_incoming else (own, peer)
        text = template.replace(own, payer).replace(BICS["bank-b"], payee)
        return make_instant(text.encode()).decode() if load.is_instant else text


@asynccontextmanager
async def start_traffic(bank: RealBank, cgroup_root: Path) -> AsyncIterator[Traffic]:
    """Start the stand-ins, and make the bank trust them."""
    first_port = find_free_ports(len(bank.peer_bics), get_first_port() + 1_500)
    rng, stand_ins, template = random.Random(1), [], bank.services.gateway
    async with AsyncExitStack() as stack:
        async with open_gateway_admin(load_config(template.config)) as admin:
            for index, name in enumerate(bank.peer_bics):
                delay_s = rng.uniform(*DELAYS_S) if index else fmean(DELAYS_S)
                stand_in = StandIn(bank.network, name, first_port + index, delay_s)
                stack.push_async_callback(stand_in.close)
                await stand_in.start()
                await admin.trust_descriptor(stand_in.descriptor_file)
                stand_ins.append(stand_in)
        token = await asyncio.to_thread(bank.issue_outbox_token)
        address = GatewayAddress(template.folder, template.port, template.certificate, token)
        session = await stack.enter_async_context(open_session(address))
        yield Traffic(bank, Hub(session), stand_ins, cgroup_root)
