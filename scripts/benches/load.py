"""The load generator process for the benchmarks. It signs payments in advance and is controlled by
JSON lines on standard input.

`saturate` keeps a fixed number of batches in flight at every node. `paced` sends single payments at
a fixed rate, regardless of the responses. `flood` sends more than the network can accept and
resubmits what was refused. Each command returns one JSON line.
"""

import asyncio
import contextlib
import itertools
import json
import random
import sys
import time
from collections import deque
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import aiohttp
import uvloop

from benches.connection_pool import ConnectionPool
from benches.grown_ledger import accounts_of, signers
from localnet.bulk_client import (
    FINAL,
    REFUSED,
    NodeClient,
    Reply,
    TransactionFactory,
    keystore_signer,
    limits,
    settle,
)
from localnet.network import LocalNetwork, ScriptError
from tallystick.network.proofs.receipts import BUNDLE, receipt_of
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.ids import AccountId
from tallystick.server.process.supervisor import tune_collector
from tallystick.wallet.keys.signers import LocalSigner

SENDERS_PER_BANK = 50
CONNECTIONS = 256
"""Connections per node. This equals the node's limit on waiting calls per principal, so that the
node, not this client, limits a flood.
"""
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
        self.up = True


class Tally:
    """Counters for the responses received. Times are in seconds on the monotonic clock."""

    def __init__(self) -> None:
        self.settled = 0
        self.rejected = 0
        self.refused = 0
        self.open = 0
        self.lost_calls = 0
        self.calls_429 = 0
        self.heights: list[tuple[float, int]] = []
        """(time, height), recorded whenever a response reports a new highest block."""
        self.top = 0

    def read(self, reply: Reply) -> None:
        now = time.monotonic()
        if reply.status != 200:
            self.calls_429 += 1
            return
        for row in reply.rows:
            if row.state == FINAL:
                self.settled += row.reason == 0
                self.rejected += row.reason != 0
                if row.height > self.top:
                    self.top = row.height
                    self.heights.append((now, row.height))
            elif row.state == REFUSED:
                self.refused += 1
            else:
                self.open += 1

    def longest_pauses_ms(self, after_s: float) -> list[float]:
        """Return the five longest intervals without a new block since `after_s`, longest first."""
        times = [when for when, _ in self.heights]
        pauses = [1000 * (b - a) for a, b in itertools.pairwise(times) if b >= after_s]
        return sorted(pauses, reverse=True)[:5]

    def facts(self) -> dict[str, Any]:
        return {
            "settled": self.settled,
            "rejected": self.rejected,
            "refused": self.refused,
            "refused_calls": self.calls_429,
            "open": self.open,
            "lost_calls": self.lost_calls,
        }


class Load:
    """Generates payments from all banks of one network."""

    def __init__(self, network: LocalNetwork) -> None:
        self.press = TransactionFactory.of(network)
        self.network = network
        self.banks = [
            Bank(
                name,
                NodeClient.to(network, node, name, CONNECTIONS),
                ConnectionPool.to(network, node, name),
            )
            for name, node in placed(network)
        ]
        self._dice = random.Random(7)
        self._may_wait = False

    async def open(self) -> dict[str, Any]:
        """Open and fund every sender's account."""
        tier, _, _ = limits(self.network, ASSET)
        issuer = keystore_signer(self.network, "central-bank")
        issuing = NodeClient.to(self.network, self.network.members[0], "central-bank")
        issues = []
        for bank in self.banks:
            root = keystore_signer(self.network, bank.name)
            opening = [
                self.press.open_account(bank.name, root, signer.key, tier, self._id())
                for signer in bank.signers
            ]
            outcomes = await settle(bank.client, opening)
            bank.accounts = [AccountId(outcome.opened) for outcome in outcomes]
            if not all(bank.accounts):
                raise ScriptError(
                    f"could not open the accounts of {bank.name}: reason {outcomes[0].reason}"
                )
            issues += [
                self.press.issue("central-bank", issuer, account, ASSET, FUNDS_MINOR, self._id())
                for account in bank.accounts
            ]
        async with issuing:
            outcomes = await settle(issuing, issues)
        if any(outcome.reason for outcome in outcomes):
            raise ScriptError(
                "an issuance was rejected with reason "
                f"{max(outcome.reason for outcome in outcomes)}"
            )
        return {"accounts": sum(len(bank.accounts) for bank in self.banks)}

    async def adopt(self, accounts: int) -> dict[str, Any]:
        """Use the accounts of a prefilled ledger, choosing among them uniformly."""
        for bank in self.banks:
            bank.signers = list(signers())
            bank.accounts = accounts_of(
                self.press.chain, self.press.participants[bank.name], accounts // len(self.banks)
            )
        return {"accounts": accounts}

    async def choose(self, may_wait: bool) -> dict[str, Any]:
        """Switch between Payments that may be held and Transfers, discarding all presigned
        payments.
        """
        self._may_wait = may_wait
        for bank in self.banks:
            bank.ready.clear()
        return {}

    def sign(self, count: int) -> dict[str, Any]:
        """Sign `count` more payments, spread over banks and senders, to accounts of other banks."""
        began = time.monotonic()
        for _ in range(count // len(self.banks)):
            for bank in self.banks:
                bank.ready.append(self._fresh(bank))
        return {"signed": count, "seconds": time.monotonic() - began}

    async def stock(self, count: int) -> dict[str, Any]:
        """Sign as many payments as are needed for every bank to have its share of `count`."""
        fewest = min(len(bank.ready) for bank in self.banks)
        return self.sign(max(0, count - fewest * len(self.banks)))

    async def connect(self, count: int) -> dict[str, Any]:
        """Open `count` connections for each bank."""
        await asyncio.gather(*[bank.pool.open(count) for bank in self.banks])
        return {}

    def _fresh(self, bank: Bank) -> bytes:
        """Sign a new payment from a random account of `bank` to any other account."""
        at = self._dice.randrange(len(bank.accounts))
        payer = receiver = bank.accounts[at]
        while receiver == payer:
            receiver = self._dice.choice(self._dice.choice(self.banks).accounts)
        return (self.press.payment if self._may_wait else self.press.transfer)(
            bank.signers[at % len(bank.signers)], payer, receiver, ASSET, AMOUNT_MINOR, self._id()
        )

    async def saturate(
        self, seconds: float, in_flight: int, batch: int, fresh: bool = False
    ) -> dict[str, Any]:
        """Keep `in_flight` batches in flight at every node. With `fresh`, sign each batch just
        before sending it, so that the load never runs out. Each batch in flight has its own
        connection. The result includes this process's CPU time per settled payment.
        """
        tally, until = Tally(), time.monotonic() + seconds
        workers = [
            self._keep_busy(bank, batch, until, tally, fresh)
            for bank in self.banks
            for _ in range(in_flight)
        ]
        began_s = time.process_time()
        await asyncio.gather(*workers)
        cpu_us = 1e6 * (time.process_time() - began_s) / max(1, tally.settled)
        return tally.facts() | {"cpu_us_per_tx": round(cpu_us, 2)}

    async def _keep_busy(
        self, bank: Bank, batch: int, until: float, tally: Tally, fresh: bool
    ) -> None:
        while time.monotonic() < until:
            raws = [self._fresh(bank) for _ in range(batch)] if fresh else take(bank, batch)
            if not raws:
                raise ScriptError("ran out of presigned payments; sign more in advance")
            try:
                reply = await bank.pool.submit(raws, FINAL, 20_000)
            except OSError:
                tally.lost_calls += 1
                await asyncio.sleep(RETRY_S)
                continue
            tally.read(reply)
            if refused := refused_of(raws, reply):
                bank.ready.extend(refused)
                await asyncio.sleep(RETRY_S)

    async def prove(self, count: int) -> dict[str, Any]:
        """Send `count` payments one at a time, and time the verification of each receipt with a new
        verifier. Times are in milliseconds.
        """
        self.sign(count * len(self.banks))
        bank, times = self.banks[0], list[float]()
        for _ in range(count):
            raws = take(bank, 1)
            reply = await bank.client.submit(raws, FINAL, 20_000)
            if not reply.bundles:
                raise ScriptError(f"a payment has no receipt (HTTP {reply.status}): {reply.rows}")
            bundle = BUNDLE.decode(reply.bundles[0])
            verifier, receipt = Verifier(self.press.genesis), receipt_of(raws[0], bundle.block, bundle.items[0])  # fmt: skip
            began = time.perf_counter()
            verdict = verifier.receipt(receipt)
            times.append(1000 * (time.perf_counter() - began))
            if not verdict.ok:
                raise ScriptError(f"a receipt failed verification: {verdict.checks[-1]}")
        return {"p50_ms": percentile(times, 50), "max_ms": max(times)}

    async def paced(self, seconds: float, rate: int) -> dict[str, Any]:
        """Send `rate` single payments per second to the nodes in turn, and return the latency from
        submission to receipt in milliseconds.
        """
        await self.connect(PACED_CONNECTIONS)
        latencies: list[float] = []
        tally = Tally()
        async with asyncio.TaskGroup() as group:
            began = time.monotonic()
            for number in range(int(seconds * rate)):
                await asyncio.sleep(max(0.0, began + number / rate - time.monotonic()))
                bank = self.banks[number % len(self.banks)]
                group.create_task(self._one(bank, tally, latencies))
        return tally.facts() | {
            "p50_ms": percentile(latencies, 50),
            "p99_ms": percentile(latencies, 99),
        }

    async def _one(self, bank: Bank, tally: Tally, latencies: list[float]) -> None:
        began = time.monotonic()
        with counted(tally):
            tally.read(await bank.pool.submit(take(bank, 1), FINAL, 20_000))
            latencies.append(1000 * (time.monotonic() - began))

    async def steady(self, seconds: float, rate: int, batch: int, dead: str) -> dict[str, Any]:
        """Send `rate` payments per second in batches, and return the longest pauses between new
        blocks.

        It prints `began` when it starts. The caller kills the node `dead` one second later, and no
        payments are sent to that node from then on.
        """
        tally = Tally()
        print(json.dumps({"began": True}), flush=True)
        began = time.monotonic()
        async with asyncio.TaskGroup() as group:
            for number in range(int(seconds * rate / batch)):
                await asyncio.sleep(max(0.0, began + number * batch / rate - time.monotonic()))
                bank = self.banks[number % len(self.banks)]
                if not (bank.name == dead and time.monotonic() > began + 0.9):
                    group.create_task(self._batch(bank, batch, tally))
        pauses = tally.longest_pauses_ms(began + 0.9)
        return tally.facts() | {"pauses_ms": pauses}

    async def _batch(self, bank: Bank, batch: int, tally: Tally) -> None:
        with counted(tally):
            tally.read(await bank.client.submit(take(bank, batch), FINAL, 15_000))

    async def flood(self, seconds: float, rate: int, batch: int) -> dict[str, Any]:
        """Submit `rate` payments per second regardless of the responses, resubmitting those that
        are refused.
        """
        tally = Tally()
        began = time.monotonic()
        waiting: set[asyncio.Task[None]] = set()
        number = 0
        while time.monotonic() < began + seconds:
            bank = self.banks[number % len(self.banks)]
            raws = take(bank, batch)
            if raws:
                task = asyncio.create_task(self._offer(bank, raws, tally))
                waiting.add(task)
                task.add_done_callback(waiting.discard)
            number += 1
            await asyncio.sleep(max(0.0, began + number * batch / rate - time.monotonic()))
        ended = time.monotonic()
        offered_per_s = number * batch / (ended - began)
        recovery_ms = await self._probe_ms()
        await asyncio.gather(*waiting)
        return tally.facts() | {"offered_per_s": offered_per_s, "recovery_ms": recovery_ms}

    async def _probe_ms(self) -> float:
        """Return the milliseconds until a new client's payment is final, retrying while it is
        refused.
        """
        bank, node = placed(self.network)[-1]
        began = time.monotonic()
        async with NodeClient.to(self.network, node, bank) as newcomer:
            raws = [self._fresh(self.banks[-1])]
            while time.monotonic() < began + 30:
                reply = await newcomer.submit(raws, FINAL, 20_000)
                if reply.rows and reply.rows[0].state == FINAL:
                    break
                await asyncio.sleep(0.02)
        return 1000 * (time.monotonic() - began)

    async def _offer(self, bank: Bank, raws: list[bytes], tally: Tally) -> None:
        with counted(tally):
            reply = await bank.client.submit(raws, FINAL, 20_000)
            tally.read(reply)
            if reply.status != 200:
                tally.refused += len(raws)
            bank.ready.extend(refused_of(raws, reply))

    def _id(self) -> bytes:
        return self._dice.randbytes(32)


def take(bank: Bank, count: int) -> list[bytes]:
    ready = bank.ready
    return [ready.popleft() for _ in range(min(count, len(ready)))]


def refused_of(raws: list[bytes], reply: Reply) -> list[bytes]:
    """Return the transactions that were not accepted and can be resubmitted."""
    if reply.status != 200:
        return raws
    return [raw for raw, row in zip(raws, reply.rows, strict=True) if row.state == REFUSED]


@contextlib.contextmanager
def counted(tally: Tally) -> Iterator[None]:
    """Count connection errors and timeouts as lost calls instead of raising them."""
    try:
        yield
    except (aiohttp.ClientError, OSError, TimeoutError):
        tally.lost_calls += 1


def percentile(values: list[float], percent: int) -> float:
    ordered = sorted(values)
    return (
        ordered[min(len(ordered) - 1, len(ordered) * percent // 100)] if ordered else float("nan")
    )


def placed(network: LocalNetwork) -> list[tuple[str, str]]:
    """Return (bank, node) pairs. Each bank submits to its own node, or all submit to the only node
    of a single-node network.
    """
    members = network.members
    banks = [
        f"bank-{letter}"
        for letter in "abcd"
        if (network.folder / "tokens" / f"bank-{letter}.jwt").is_file()
    ]
    return [(bank, members[at % len(members)]) for at, bank in enumerate(banks)]


async def commands() -> AsyncIterator[dict[str, Any]]:
    """Yield the commands from standard input, one JSON object per line."""
    while line := await asyncio.to_thread(sys.stdin.readline):
        yield json.loads(line)


async def serve(kind: type[Load]) -> None:
    """Execute commands from standard input until it is closed."""
    load = kind(LocalNetwork(Path(sys.argv[1])))
    tune_collector()
    async for command in commands():
        name = command.pop("do")
        if name == "sign":
            result = load.sign(**command)
        else:
            result = await getattr(load, name)(**command)
        print(json.dumps(result), flush=True)
    for bank in load.banks:
        bank.pool.close()
        await bank.client.close()


if __name__ == "__main__":
    uvloop.run(serve(Load))
