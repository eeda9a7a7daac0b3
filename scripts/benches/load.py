"""The load generator process for the benchmarks. It signs payments in advance and is controlled by
JSON lines on standard input.

`saturate` keeps a fixed number of batches in flight at every node. `paced` sends single payments at
a fixed rate, regardless of the responses. `flood` sends more than the network can accept and
resubmits what was refused. Each command returns one JSON line. `saturate` and `flood` end early and
report `ran_out` if a bank has no presigned payment left.
"""

import asyncio
import contextlib
import itertools
import json
import random
import sys
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import aiohttp
import uvloop

from benches.connection_pool import ConnectionPool
from benches.grown_ledger import list_bank_accounts, shared_signers
from benches.measurement import percentile
from localnet.bulk_client import (
    FINAL,
    REFUSED,
    NodeClient,
    Reply,
    TransactionFactory,
    open_funded_accounts,
)
from localnet.errors import ScriptError
from localnet.network import LocalNetwork
from tallystick.network.proofs.receipts import BUNDLE, build_receipt
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.ids import AccountId
from tallystick.server.process.supervisor import tune_garbage_collector
from tallystick.wallet.keys.signers import LocalSigner

SENDERS_PER_BANK = 50
CONNECTIONS = 256
"""Connections per node. This equals the node's limit on waiting calls per principal."""
PACED_CONNECTIONS = 8
"""Connections per bank that are opened before latency is measured."""
RETRY_S = 0.05
"""How long the client waits after a refusal before it submits more."""
FUNDS_MINOR = 1_000_000
AMOUNT_MINOR = 1
ASSET = "USD"


class Bank:
    """One bank's accounts, its presigned payments, and the clients for its node."""

    def __init__(self, name: str, client: NodeClient, pool: ConnectionPool) -> None:
        self.name = name
        self.client = client
        self.pool = pool
        """The client for throughput and latency measurements, where its own cost matters."""
        self.signers = [LocalSigner.generate() for _ in range(SENDERS_PER_BANK)]
        self.accounts: list[AccountId] = []
        self.ready: deque[bytes] = deque()


class ResponseTally:
    """Counters for the responses received. Times are in seconds on the monotonic clock."""

    def __init__(self) -> None:
        self.settled = self.rejected = self.refused = self.open = 0
        self.lost_calls = self.refused_calls = 0
        self.ran_out = False
        """Whether a bank had no presigned payment left to send."""
        self._started_s = time.monotonic()
        self.heights: list[tuple[float, int]] = []
        """(time, height), recorded whenever a response reports a new highest block."""

    def record_reply(self, reply: Reply) -> None:
        now = time.monotonic()
        if reply.status != 200:
            self.refused_calls += 1
            return
        for row in reply.rows:
            if row.state == FINAL:
                self.settled += row.reason == 0
                self.rejected += row.reason != 0
                if not self.heights or row.height > self.heights[-1][1]:
                    self.heights.append((now, row.height))
            elif row.state == REFUSED:
                self.refused += 1
            else:
                self.open += 1

    def longest_pauses_ms(self, after_s: float) -> list[float]:
        """Return the five longest intervals without a new block since `after_s`, longest first."""
        block_times = [time_s for time_s, _ in self.heights]
        pauses = [
            1000 * (later - earlier)
            for earlier, later in itertools.pairwise(block_times)
            if later >= after_s
        ]
        return sorted(pauses, reverse=True)[:5]

    def to_dict(self) -> dict[str, Any]:
        """Return the counters, and the payments settled per second since they started."""
        counters = {name: value for name, value in vars(self).items() if isinstance(value, int)}
        return counters | {"settled_per_s": self.settled / (time.monotonic() - self._started_s)}


class LoadGenerator:
    """Generates payments from all banks of one network."""

    def __init__(self, network: LocalNetwork) -> None:
        self.factory = TransactionFactory.of(network)
        self.network = network
        self.banks = [
            Bank(
                name,
                NodeClient.for_node(network, node, name, CONNECTIONS),
                ConnectionPool.for_node(network, node, name),
            )
            for name, node in assign_banks_to_nodes(network)
        ]
        self._rng = random.Random(7)

    async def open(self) -> dict[str, Any]:
        """Open and fund every sender's account."""
        for bank, (_, node) in zip(self.banks, assign_banks_to_nodes(self.network), strict=True):
            keys = [signer.key for signer in bank.signers]
            bank.accounts = await open_funded_accounts(
                self.network, bank.name, node, keys, FUNDS_MINOR
            )
        return {"accounts": sum(len(bank.accounts) for bank in self.banks)}

    async def adopt(self, accounts: int) -> dict[str, Any]:
        """Use the accounts of a prefilled ledger, choosing among them uniformly."""
        for bank in self.banks:
            bank.signers = list(shared_signers())
            bank.accounts = list_bank_accounts(
                self.factory.chain,
                self.factory.participants[bank.name],
                accounts // len(self.banks),
            )
        return {"accounts": accounts}

    async def sign(self, count: int) -> dict[str, Any]:
        """Sign `count` more payments, spread over banks and senders, to accounts of other banks."""
        for _ in range(count // len(self.banks)):
            for bank in self.banks:
                bank.ready.append(self._sign_payment(bank))
        return {}

    async def stock(self, count: int) -> dict[str, Any]:
        """Sign as many payments as are needed for every bank to have its share of `count`."""
        smallest_stock = min(len(bank.ready) for bank in self.banks)
        return await self.sign(max(0, count - smallest_stock * len(self.banks)))

    async def connect(self, count: int) -> dict[str, Any]:
        """Open `count` connections for each bank."""
        await asyncio.gather(*[bank.pool.open(count) for bank in self.banks])
        return {}

    def _sign_payment(self, bank: Bank) -> bytes:
        """Sign a new payment from a random account of `bank` to any other account."""
        index = self._rng.randrange(len(bank.accounts))
        payer = payee = bank.accounts[index]
        while payee == payer:
            payee = self._rng.choice(self._rng.choice(self.banks).accounts)
        signer, id_ = bank.signers[index % len(bank.signers)], self._rng.randbytes(32)
        return self.factory.transfer(signer, payer, payee, ASSET, AMOUNT_MINOR, id_)

    async def saturate(self, seconds: float, in_flight: int, batch: int) -> dict[str, Any]:
        """Keep `in_flight` batches in flight at every node, each on its own connection. The result
        includes this process's CPU time per settled payment.
        """
        tally = ResponseTally()
        deadline = time.monotonic() + seconds
        workers = [
            self._submit_until(bank, batch, deadline, tally)
            for bank in self.banks
            for _ in range(in_flight)
        ]
        started_cpu_s = time.process_time()
        await asyncio.gather(*workers)
        cpu_us = 1e6 * (time.process_time() - started_cpu_s) / max(1, tally.settled)
        return tally.to_dict() | {"cpu_us_per_tx": round(cpu_us, 2)}

    async def _submit_until(
        self, bank: Bank, batch: int, deadline: float, tally: ResponseTally
    ) -> None:
        while time.monotonic() < deadline and not tally.ran_out:
            if not (bodies := take_presigned(bank, batch)):
                tally.ran_out = True
                return
            try:
                reply = await bank.pool.submit(bodies, FINAL, 20_000)
            except OSError:
                tally.lost_calls += 1
                await asyncio.sleep(RETRY_S)
                continue
            tally.record_reply(reply)
            if refused := filter_refused(bodies, reply):
                bank.ready.extend(refused)
                await asyncio.sleep(RETRY_S)

    async def prove(self, count: int) -> dict[str, Any]:
        """Send `count` payments one at a time, and time the verification of each receipt with a new
        verifier. Times are in milliseconds.
        """
        await self.sign(count * len(self.banks))
        bank = self.banks[0]
        times_ms = list[float]()
        for _ in range(count):
            bodies = take_presigned(bank, 1)
            reply = await bank.client.submit(bodies, FINAL, 20_000)
            if not reply.bundles:
                raise ScriptError(f"a payment has no receipt (HTTP {reply.status}): {reply.rows}")
            bundle = BUNDLE.decode(reply.bundles[0])
            verifier = Verifier(self.factory.genesis)
            receipt = build_receipt(bodies[0], bundle.block, bundle.items[0])
            started_s = time.perf_counter()
            verdict = verifier.receipt(receipt)
            times_ms.append(1000 * (time.perf_counter() - started_s))
            if not verdict.ok:
                raise ScriptError(f"a receipt failed verification: {verdict.checks[-1]}")
        return {"p50_ms": percentile(times_ms, 50), "max_ms": max(times_ms)}

    async def paced(self, seconds: float, rate: int) -> dict[str, Any]:
        """Send `rate` single payments per second to the nodes in turn, and return the latency from
        submission to receipt in milliseconds.
        """
        await self.connect(PACED_CONNECTIONS)
        latencies: list[float] = []
        tally = ResponseTally()
        async with asyncio.TaskGroup() as group:
            started_s = time.monotonic()
            for number in range(int(seconds * rate)):
                await asyncio.sleep(max(0.0, started_s + number / rate - time.monotonic()))
                bank = self.banks[number % len(self.banks)]
                group.create_task(self._submit_single(bank, tally, latencies))
        return tally.to_dict() | {
            "p50_ms": percentile(latencies, 50),
            "p99_ms": percentile(latencies, 99),
        }

    async def _submit_single(
        self, bank: Bank, tally: ResponseTally, latencies: list[float]
    ) -> None:
        started_s = time.monotonic()
        with count_lost_calls(tally):
            tally.record_reply(await bank.pool.submit(take_presigned(bank, 1), FINAL, 20_000))
            latencies.append(1000 * (time.monotonic() - started_s))

    async def steady(self, seconds: float, rate: int, batch: int, dead: str) -> dict[str, Any]:
        """Send `rate` payments per second in batches, and return the longest pauses between new
        blocks.

        It prints `began` when it starts. The caller kills the node `dead` one second later, and no
        payments are sent to that node from then on.
        """
        tally = ResponseTally()
        print(json.dumps({"began": True}), flush=True)
        started_s = time.monotonic()
        async with asyncio.TaskGroup() as group:
            for number in range(int(seconds * rate / batch)):
                await asyncio.sleep(max(0.0, started_s + number * batch / rate - time.monotonic()))
                bank = self.banks[number % len(self.banks)]
                if not (bank.name == dead and time.monotonic() > started_s + 0.9):
                    group.create_task(self._submit_batch(bank, batch, tally))
        pauses = tally.longest_pauses_ms(started_s + 0.9)
        return tally.to_dict() | {"pauses_ms": pauses}

    async def _submit_batch(self, bank: Bank, batch_size: int, tally: ResponseTally) -> None:
        with count_lost_calls(tally):
            tally.record_reply(
                await bank.client.submit(take_presigned(bank, batch_size), FINAL, 15_000)
            )

    async def flood(self, seconds: float, rate: int, batch: int) -> dict[str, Any]:
        """Submit `rate` payments per second regardless of the responses, resubmitting those that
        are refused.
        """
        tally = ResponseTally()
        started_s = time.monotonic()
        pending_tasks: set[asyncio.Task[None]] = set()
        number = 0
        while time.monotonic() < started_s + seconds:
            bank = self.banks[number % len(self.banks)]
            if not (bodies := take_presigned(bank, batch)):
                tally.ran_out = True
                break
            task = asyncio.create_task(self._submit_and_requeue(bank, bodies, tally))
            pending_tasks.add(task)
            task.add_done_callback(pending_tasks.discard)
            number += 1
            await asyncio.sleep(max(0.0, started_s + number * batch / rate - time.monotonic()))
        ended_s = time.monotonic()
        offered_per_s = number * batch / (ended_s - started_s)
        recovery_ms = await self._measure_recovery_ms()
        await asyncio.gather(*pending_tasks)
        return tally.to_dict() | {"offered_per_s": offered_per_s, "recovery_ms": recovery_ms}

    async def _measure_recovery_ms(self) -> float:
        """Return the milliseconds until a new client's payment is final, retrying while it is
        refused.
        """
        bank, node = assign_banks_to_nodes(self.network)[-1]
        started_s = time.monotonic()
        async with NodeClient.for_node(self.network, node, bank) as client:
            bodies = [self._sign_payment(self.banks[-1])]
            while time.monotonic() < started_s + 30:
                reply = await client.submit(bodies, FINAL, 20_000)
                if reply.rows and reply.rows[0].state == FINAL:
                    break
                await asyncio.sleep(0.02)
        return 1000 * (time.monotonic() - started_s)

    async def _submit_and_requeue(
        self, bank: Bank, bodies: list[bytes], tally: ResponseTally
    ) -> None:
        with count_lost_calls(tally):
            reply = await bank.pool.submit(bodies, FINAL, 20_000)
            tally.record_reply(reply)
            if reply.status != 200:
                tally.refused += len(bodies)
            bank.ready.extend(filter_refused(bodies, reply))


def take_presigned(bank: Bank, count: int) -> list[bytes]:
    presigned = bank.ready
    return [presigned.popleft() for _ in range(min(count, len(presigned)))]


def filter_refused(bodies: list[bytes], reply: Reply) -> list[bytes]:
    """Return the transactions that were not accepted and can be resubmitted."""
    if reply.status != 200:
        return bodies
    return [raw for raw, row in zip(bodies, reply.rows, strict=True) if row.state == REFUSED]


@contextlib.contextmanager
def count_lost_calls(tally: ResponseTally) -> Iterator[None]:
    """Count connection errors and timeouts as lost calls instead of raising them."""
    try:
        yield
    except (aiohttp.ClientError, OSError, TimeoutError):
        tally.lost_calls += 1


def assign_banks_to_nodes(network: LocalNetwork) -> list[tuple[str, str]]:
    """Return (bank, node) pairs. Each bank submits to its own node, or all submit to the only node
    of a single-node network.
    """
    members = network.members
    banks = [name for name in network.bank_ids if name.startswith("bank-")]
    return [(bank, members[index % len(members)]) for index, bank in enumerate(banks)]


async def serve_commands() -> None:
    """Execute commands from standard input until it is closed."""
    generator = LoadGenerator(LocalNetwork(Path(sys.argv[1])))
    tune_garbage_collector()
    while line := await asyncio.to_thread(sys.stdin.readline):
        command = json.loads(line)
        name = command.pop("do")
        result = await getattr(generator, name)(**command)
        print(json.dumps(result), flush=True)
    for bank in generator.banks:
        bank.pool.close()
        await bank.client.close()


if __name__ == "__main__":
    uvloop.run(serve_commands())
