"""Threads can share one `BlockingWallet`, as in a web server. Each gets its own result, and each
order is paid once.
"""

import asyncio
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest

from tallystick import LocalSigner, Settled
from tallystick.errors import Closed, OutcomeUnknown, WalletError
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet import event_loop_thread
from tallystick.wallet.blocking import BlockingWallet
from tallystick.wallet.event_loop_thread import LoopThread

ORDERS = 24


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("threads") / "net") as running:
        running.fund(running.account("bank-a"), "1000.00")
        yield running


def paid_to(network: RunningNetwork, key: LocalSigner) -> tuple[str, BlockingWallet]:
    """Open an account and return its id and a wallet that can read its incoming payments."""
    account = network.open_account("bank-b", key)
    return account.hex(), network.blocking_wallet("bank-b", account, key)


def test_each_thread_pays_its_own_order_once(network: RunningNetwork) -> None:
    shop, till = paid_to(network, LocalSigner.generate())
    with till, network.blocking_wallet("bank-a") as bank, ThreadPoolExecutor(8) as threads:
        ids = [f"order-{number}" for number in range(ORDERS)]
        ends = list(threads.map(lambda id_: bank.pay(shop, "1.00", "USD", id=id_), ids * 2))
        assert {each.reference.id for each in ends[:ORDERS]} == {each.reference.id for each in ends}
        assert len({each.reference.id for each in ends}) == ORDERS
        assert till.balance(confirmed=True).amounts["USD"] == Decimal(ORDERS)


def test_what_a_call_is_to_call_runs_on_the_thread_that_called(network: RunningNetwork) -> None:
    """Database connections, and some key store sessions, are bound to one thread."""

    class Here(threading.local):
        name = ""

    here, key, seen = Here(), network.signer("bank-a"), []

    class Keys:
        def __init__(self) -> None:
            self.key = key.key

        def sign(self, digest: bytes, transaction: object = None) -> bytes:
            seen.append(here.name)
            return key.sign(digest)

    with network.blocking_wallet("bank-a", signer=Keys()) as bank, ThreadPoolExecutor(3) as threads:

        def pay(name: str) -> None:
            here.name = name
            kept: list[str] = []
            bank.pay(
                network.account("bank-b"), "1.00", "USD", keep=lambda _: kept.append(here.name)
            )
            assert kept == [name]

        list(threads.map(pay, ["anna", "bert", "cleo"]))
    assert sorted(seen) == ["anna", "bert", "cleo"]


def test_what_cannot_be_kept_is_not_sent(network: RunningNetwork) -> None:
    def disk_is_full(_: object) -> None:
        raise OSError("no space left")

    shop, till = paid_to(network, LocalSigner.generate())
    with till, network.blocking_wallet("bank-a") as bank:
        with pytest.raises(OSError, match="no space left"):
            bank.pay(shop, "1.00", "USD", keep=disk_is_full)
        assert isinstance(bank.pay(shop, "2.00", "USD"), Settled)
        assert till.balance(confirmed=True).amounts["USD"] == 2


def test_a_time_out_in_one_thread_is_that_threads_alone(network: RunningNetwork) -> None:
    with network.blocking_wallet("bank-a") as bank, ThreadPoolExecutor(4) as threads:
        shop = network.account("bank-b")
        hasty = threads.submit(bank.pay, shop, "1.00", "USD", id="hasty", timeout_s=0.0)
        calm = [threads.submit(bank.pay, shop, "1.00", "USD") for _ in range(3)]
        assert all(isinstance(each.result(), Settled) for each in calm)
        try:
            assert hasty.result()
        except OutcomeUnknown:
            assert bank.pay(shop, "1.00", "USD", id="hasty")


def test_closing_lets_others_know_how_their_payment_stands(network: RunningNetwork) -> None:
    shop, till = paid_to(network, LocalSigner.generate())
    bank = network.blocking_wallet("bank-a")
    begun = threading.Barrier(9)

    def pay(id_: str) -> str:
        begun.wait()
        try:
            return str(bool(bank.pay(shop, "1.00", "USD", id=id_)))
        except WalletError as error:
            return error.code

    ids = [f"last-{number}" for number in range(8)]
    with ThreadPoolExecutor(8) as threads:
        ends = threads.map(pay, ids)
        begun.wait()
        bank.close()
        told = dict(zip(ids, ends, strict=True))
    assert set(told.values()) <= {"True", "OUTCOME_UNKNOWN", "CLOSED", "UNREACHABLE"}
    with till, network.blocking_wallet("bank-a") as again:
        assert all(again.pay(shop, "1.00", "USD", id=id_) for id_ in ids)
        assert till.balance(confirmed=True).amounts["USD"] == 8
    with pytest.raises(Closed):
        bank.balance()


def program_says(script: str, *words: object) -> str:
    """Run a script, assert that it succeeds with nothing on standard error, and return its
    output.
    """
    command = [sys.executable, "-c", script, *map(str, words)]
    told = subprocess.run(command, capture_output=True, text=True, timeout=240, check=False)
    assert (told.returncode, told.stderr) == (0, "")
    return told.stdout.strip()


FORKING_SERVER = """
import os, sys
from concurrent.futures import ThreadPoolExecutor
from tallystick import LocalSigner
from tallystick.wallet.blocking import BlockingWallet

folder, token, shop = sys.argv[1:]
password = open(f"{folder}/wallets/bank-a.password").read().strip()
key = LocalSigner.from_keystore(f"{folder}/wallets/bank-a.keystore.json", password)
with BlockingWallet.connect(folder, key, None, token) as bank, ThreadPoolExecutor(2) as threads:
    assert bank.pay(shop, "1.00", "USD")
    others = [threads.submit(bank.pay, shop, "1.00", "USD") for _ in range(4)]
    children = []
    for worker in range(3):
        child = os.fork()
        if child == 0:
            code = 1
            try:
                outcome = bank.pay(shop, "1.00", "USD", id=f"worker-{worker}")
                bank.close()
                code = 0 if outcome else 2
            finally:
                os._exit(code)
        children.append(child)
    print([os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children])
    assert all(each.result() for each in others)
    assert bank.pay(shop, "1.00", "USD")
"""


def test_forked_processes_pay_by_connections_of_their_own(network: RunningNetwork) -> None:
    """Simulates a pre-fork server that forks workers while its own threads keep paying.

    The server is a separate program. The nodes run in the test process, so a child forked from it
    could deadlock on an OpenSSL lock that they held at the fork.
    """
    shop, till = paid_to(network, LocalSigner.generate())
    with till:
        ends = program_says(FORKING_SERVER, network.folder, network.token("bank-a"), shop)
        assert ends == "[0, 0, 0]"
        assert till.balance(confirmed=True).amounts["USD"] == 9


def test_a_loop_that_was_too_busy_to_rest_for_a_fork_goes_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(event_loop_thread, "REST_S_MAX", 0.0)
    loop, busy, forked = LoopThread(lambda: None), threading.Event(), threading.Event()
    loop._loop.call_soon_threadsafe(lambda: (busy.set(), forked.wait()))
    busy.wait()
    loop.before_fork()
    loop.after_fork(child=False)
    forked.set()
    assert loop.run(asyncio.sleep(0, "answered")) == "answered"
    loop.close(lambda: asyncio.sleep(0))


def test_a_wallet_that_nobody_closes_ends_with_its_program(network: RunningNetwork) -> None:
    script = (
        "import sys; from tallystick.wallet.blocking import BlockingWallet\n"
        "wallet = BlockingWallet.connect(sys.argv[1], None, sys.argv[2], sys.argv[3])\n"
        "print(wallet.balance().account.hex())"
    )
    account = network.account("bank-a").hex()
    assert program_says(script, network.folder, account, network.token("bank-a")) == account
