"""Pending payments survive pruning, backup, restore, repair and joining, with real processes.

Ids are reserved for only seconds here, so every retry comes after the ledger's own id has expired.
"""

import asyncio
import json
import shutil
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from localnet.network import BOOKS, OBSERVER, LocalNetwork, tallystick, wait_until
from tallystick import (
    BusinessDay,
    Deal,
    Interim,
    LocalSigner,
    Outcome,
    RestrictionFlag,
    Settled,
    Wallet,
)
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.errors import OutcomeUnknown
from tallystick.network.wire.transactions.queues import date_number

VALIDITY_S, WINDOW_S = 12, 2
LATER = datetime.now(UTC) + timedelta(hours=5)
BANKS = "central-bank", "bank-a", "bank-b", "bank-c"
CUSTOMER_KEY = LocalSigner.generate()


@pytest.fixture
def network(tmp_path: Path) -> Iterator[LocalNetwork]:
    """Four validators that prune as early as possible, and a books service."""
    made = LocalNetwork.init(tmp_path / "network", window_s=WINDOW_S, validity_s=VALIDITY_S)
    made.prune()
    try:
        made.start(BOOKS)  # first, because it needs blocks that are soon pruned
        made.start_all(observer=False)
        made.wait_ready(BOOKS)
        yield made
    finally:
        made.stop()


@dataclass
class Parties:
    issuer: Wallet
    a: Wallet
    b: Wallet
    c: Wallet
    customer: Wallet

    @property
    def deal(self) -> Deal:
        a, b = self.a.account, self.b.account
        return Deal("trade-1", [(a, b, "30", "USD"), (b, a, "20", "EUR")], LATER)

    async def send_pending(self) -> list[Outcome]:
        """Send a held payment, an authorization, one side of a deal and a queued payment."""
        b = self.b.account
        return await asyncio.gather(
            self.customer.pay(b, "5", "USD", id="held", review_until=LATER, wait="ordered"),
            self.a.authorize(b, "100", "USD", until=LATER, id="authorized"),
            self.a.commit(self.deal),
            self.c.queue_payment(b, "700", "USD", latest=LATER, id="queued"),
        )

    async def end(self, held: Outcome, authorized: Outcome) -> list[Outcome]:
        return await asyncio.gather(
            self.a.release(held, id="release"),
            self.b.capture(authorized, "60"),
            self.b.commit(self.deal),
            self.issuer.issue(self.c.account, "700", "USD", id="funding"),
        )


@asynccontextmanager
async def connected(
    network: LocalNetwork, customer: bytes | None, *, books: bool = True
) -> AsyncIterator[Parties]:
    """Yield new wallets, which remember nothing."""
    file, keys = network.folder / "network.json", network.folder / "wallets"
    if not books:
        file = file.with_name("without-books.json")
        file.write_text(json.dumps(network.document | {"books": []}))
    wallets = []
    for name in BANKS:
        password = (keys / f"{name}.password").read_text()
        signer = LocalSigner.from_keystore(keys / f"{name}.keystore.json", password)
        wallets.append(Wallet(file, signer, token=network.token(name)))
    async with AsyncExitStack() as stack:
        for each in wallets:
            await stack.enter_async_context(each)
        customer = customer or (await wallets[1].open_account([CUSTOMER_KEY.key], tier=2)).opened
        own = Wallet(file, CUSTOMER_KEY, customer, token=network.token("bank-a"))
        yield Parties(*wallets, await stack.enter_async_context(own))


def ledger(network: LocalNetwork, name: str, *words: str) -> Any:
    config = str(network.folder_of(name) / "node.toml")
    command = tallystick("ledger", *words, "--config", config, "--json")
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout + run.stderr
    return json.loads(run.stdout)


def wait_pruned(network: LocalNetwork) -> None:
    """Wait until every validator has pruned all blocks that exist now."""
    height = max(each["height"] for each in network.statuses())

    def is_pruned() -> bool:
        time.sleep(1)
        return min(each["first"] for each in network.statuses()) > height

    wait_until(is_pruned, "the validators did not prune", 150)


def restore_and_repair(network: LocalNetwork) -> None:
    """Restore a validator's backup to the observer, and rebuild that validator's ledger."""
    backup, token = str(network.folder / "backup"), str(network.folder / "tokens/operator.jwt")
    key = f"file:{network.folder_of('bank-a')}/keys/storage.key"
    ledger(network, "bank-a", "backup", "--to", backup, "--token", token)
    ledger(network, OBSERVER, "restore", backup, "--key", key)
    network.start(OBSERVER)
    network.wait_ready(OBSERVER)
    network.signal("bank-a", signal.SIGTERM)
    assert ledger(network, "bank-a", "verify")["sound"]
    assert ledger(network, "bank-a", "repair", "--rebuild")["repaired"]
    network.start("bank-a")
    network.wait_ready("bank-a")
    network.wait_same_state([*network.members, OBSERVER])


def rejoin(network: LocalNetwork) -> None:
    network.signal(OBSERVER, signal.SIGTERM)
    shutil.rmtree(network.folder_of(OBSERVER) / "data")
    network.start(OBSERVER, "--join")
    network.wait_ready(OBSERVER)


def unarchive(network: LocalNetwork) -> None:
    network.wait_same_state([*network.members, OBSERVER])
    network.stop()
    assert ledger(network, OBSERVER, "verify")["sound"]
    archive = str(network.folder_of("bank-a") / "archive")
    assert ledger(network, "bank-a", "prune", "--archive", archive, "--put-back")["first"] == 1
    assert ledger(network, "bank-a", "verify", "--depth", "execute")["sound"]


async def prepare(now: Parties) -> None:
    now_ms, hour_ms = round(time.time() * 1_000), 3_600_000
    times = (now_ms + hours * hour_ms for hours in (0, 6, 7, 8))
    day = BusinessDay(date_number(datetime.now(UTC).date()), *times)
    done = await asyncio.gather(
        now.issuer.issue(now.a.account, "1000", "USD"),
        now.issuer.issue(now.b.account, "1000", "EUR"),
        now.issuer.issue(now.customer.account, "10", "USD"),
        now.issuer.set_calendar(await now.issuer.plan_calendar("USD", [day])),
        now.a.restrict(now.customer.account, RestrictionFlag.REVIEW),
    )
    assert all(done)


@pytest.mark.campaign
@pytest.mark.timeout(600)
async def test_pending_payments_survive_recovery_and_are_paid_once(network: LocalNetwork) -> None:
    async with connected(network, None) as now:
        for level in range(2, max(LEVELS) + 1):
            assert await now.issuer.raise_level(await now.issuer.ready(level))
        await asyncio.to_thread(network.wait_level, max(LEVELS))
        await prepare(now)
        customer, first = now.customer.account, await now.send_pending()
    assert all(isinstance(each, Interim) for each in first), first
    digests = [each.reference.digest for each in first]

    for step in (wait_pruned, restore_and_repair, rejoin):
        await asyncio.to_thread(step, network)
    async with connected(network, customer, books=False) as now:
        # Without a receipt for the pruned block, the wallet must not report a failure or pay.
        with pytest.raises(OutcomeUnknown):
            await now.c.queue_payment(now.b.account, "700", "USD", latest=LATER, id="queued")
    async with connected(network, customer) as now:
        again = await now.send_pending()
        assert all(isinstance(each, Interim) for each in again), again
        assert [each.reference.digest for each in again] == digests
        assert (await now.c.calendar("USD")).phase.value == "open"
        assert all(ended := await now.end(*again[:2])), ended
        for wallet, each in zip((now.customer, now.a, now.a, now.c), first, strict=True):
            assert await wallet.wait_for_outcome(each, timeout_s=20)

    for is_pruned in (False, True):
        if is_pruned:
            await asyncio.to_thread(wait_pruned, network)
        async with connected(network, customer) as now:
            again = await now.send_pending()
            assert [each.reference.digest for each in again] == digests
            for each in (*again, *await now.end(*first[:2])):
                assert isinstance(each, Settled), each
                assert each.settled_before, each
            assert (await now.b.balance(confirmed=True)).amounts == {"USD": 795, "EUR": 980}
    await asyncio.to_thread(unarchive, network)
