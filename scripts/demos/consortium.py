"""The `consortium` demo: four separate banks found a network, admit a fifth, suspend one and rotate
a validator's keys.

Each bank has its own folder, keys, token issuer and node (`localnet.consortium`). Three of the four
founders must sign each of the governor's decisions. Payments continue throughout.
"""

import argparse
import shlex
import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from demos.display import DemoConsole
from demos.network import clear_folder, report_end
from localnet.consortium import Consortium
from localnet.gateway import open_root_wallet
from localnet.network import BUSY_S, ScriptError, wait_until
from tallystick import Interim, Rejected, Settled, receipt_to_bytes
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.wallet.blocking import BlockingWallet

FOUNDERS: Final = ("bank-a", "bank-b", "bank-c", "bank-d")
ISSUER, ROTATING_BANK, SUSPENDED_BANK, NEW_BANK = "bank-a", "bank-b", "bank-d", "bank-e"
GOVERNOR_THRESHOLD: Final = 3
FUNDS_MINOR: Final = 1_000_00
QUEUED_AMOUNTS: Final = ("300.00", "200.00")
PAUSE_S: Final = 0.1
"""The pause between one bank's payments."""

Summary = dict[str, Any]
"""The summary that `--json` writes."""


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the consortium demo. Return 0 if all checks passed."""
    started_s, folder = time.monotonic(), options.folder.resolve()
    console.console.print("[bold]Tallystick[/]: separate banks found and run a network")
    clear_folder(folder)
    consortium = Consortium(folder, options.keep, partial(print_command, console, threading.Lock()))
    passed = False
    try:
        with ExitStack() as stack:
            demo = ConsortiumDemo(console, consortium, stack)
            demo.run_chapters(options.engine)
        passed = demo.passed
    finally:
        if not (options.keep and passed):
            consortium.stop()
    report_end(console, options, demo.summary, started_s)
    if options.keep and passed:
        console.console.print("\n[bold]The network is still running. Try it, and then stop it:[/]")
        console.print_command(f"cd {folder / NEW_BANK} && tallystick bank list --as {NEW_BANK}")
        console.print_command(f"kill $(cat {folder}/pids)")
    return 0 if passed else 1


def print_command(
    console: DemoConsole, lock: threading.Lock, party: str, args: Sequence[str], output: str
) -> None:
    """Print a party's command and the last line of its output."""
    with lock:
        console.print_command(f"{party}$ tallystick {shlex.join(args)}")
        if "--json" not in args and output.strip() and args[1] != "launch":
            console.print_output(output.strip().splitlines()[-1])


class InterbankLoad:
    """Lets banks pay one cent after another, each through its own node."""

    def __init__(self) -> None:
        self.settled: dict[str, int] = {}
        """The number of settled payments, by payer."""
        self._stopping = threading.Event()
        self._pool = ThreadPoolExecutor(len(FOUNDERS) + 1)
        self._payers: list[Future[None]] = []

    def add_payer(self, name: str, wallet: BlockingWallet, payee: bytes) -> None:
        self.settled[name] = 0
        self._payers.append(self._pool.submit(self._pay_until_stopped, name, wallet, payee))

    def wait_for_progress(self) -> None:
        """Wait until every payer has settled another payment."""
        before = dict(self.settled)

        def has_progressed() -> bool:
            for payer in self._payers:
                if payer.done():
                    payer.result()
            return all(self.settled[name] > count for name, count in before.items())

        wait_until(has_progressed, "payments stopped settling", BUSY_S)

    def stop(self) -> None:
        """Stop paying. Raise `ScriptError` if any payment did not settle."""
        self._stopping.set()
        self._pool.shutdown()
        for payer in self._payers:
            payer.result()

    def _pay_until_stopped(self, name: str, wallet: BlockingWallet, payee: bytes) -> None:
        while not self._stopping.wait(PAUSE_S):
            outcome = wallet.pay(payee.hex(), "0.01", "USD")
            if not isinstance(outcome, Settled):
                raise ScriptError(f"a payment of {name} did not settle: {outcome}")
            self.settled[name] += 1


@dataclass
class ConsortiumDemo:
    """The chapters of the consortium demo."""

    console: DemoConsole
    consortium: Consortium
    stack: ExitStack
    load: InterbankLoad = field(default_factory=InterbankLoad)
    wallets: dict[str, BlockingWallet] = field(default_factory=dict)
    summary: Summary = field(default_factory=dict)
    passed: bool = True

    def run_chapters(self, engine: str) -> None:
        self.found_network(engine)
        first_receipt = self.start_payments()
        self.admit_bank()
        self.add_validator()
        self.suspend_bank()
        self.rotate_keys(first_receipt)
        self.reconcile()

    def found_network(self, engine: str) -> None:
        self.console.begin_chapter(
            "Found the network",
            "Each bank creates its own keys and publishes a signed descriptor. All four check and "
            "countersign the genesis. Only public files pass through the exchange folder.",
        )
        assets = f"--asset=USD:{ISSUER}", f"--asset=EUR:{ISSUER}"
        charter = "--name=interbank", f"--engine={engine}", *assets
        self.consortium.found(FOUNDERS, FOUNDERS, GOVERNOR_THRESHOLD, charter)
        parties = self.consortium.parties
        levels = {party.fetch_status()["level"] for party in parties.values()}
        self._check(levels == {NEWEST}, f"four validators run at protocol level {NEWEST}")

    def start_payments(self) -> Path:
        """Fund the founders and start the load. Return the file of the first receipt."""
        for name in FOUNDERS:
            self._open_wallet(name)
        receipts = [self._issue(name, FUNDS_MINOR, "USD").receipt for name in FOUNDERS]
        file = self.consortium.folder / "exchange" / "first.receipt.json"
        file.write_bytes(receipt_to_bytes(receipts[0]))
        for name in FOUNDERS:
            if name not in (ISSUER, SUSPENDED_BANK):
                self._start_paying(name)
        return file

    def admit_bank(self) -> None:
        self.console.begin_chapter(
            "Admit a fifth bank under load",
            "The new bank publishes a descriptor, and three founders sign its admission. No node "
            "restarts.",
        )
        self.consortium.admit(NEW_BANK)
        self.load.wait_for_progress()
        self.console.print_success(f"the node of {NEW_BANK} follows the ledger; payments continue")

    def add_validator(self) -> None:
        self.console.begin_chapter(f"Make {NEW_BANK} a validator")
        party = self.consortium.parties[NEW_BANK]
        self.consortium.make_validator(party)
        self._open_wallet(NEW_BANK)
        self._issue(NEW_BANK, FUNDS_MINOR, "USD")
        self._start_paying(NEW_BANK)
        self.console.print_success(f"{NEW_BANK} pays through its own node, with its own token")
        self.summary["validators"] = len(party.fetch_status()["members"])
        self._check(self.summary["validators"] == 5, "five validators settle the payments")

    def suspend_bank(self) -> None:
        self.console.begin_chapter(
            f"Suspend {SUSPENDED_BANK} with payments queued",
            "A suspended bank still receives money, but pays nothing. Its queue waits.",
        )
        bank, payee = self.wallets[SUSPENDED_BANK], self.wallets[NEW_BANK].account
        queued = [bank.queue_payment(payee, amount, "EUR") for amount in QUEUED_AMOUNTS]
        is_queued = all(isinstance(outcome, Interim) for outcome in queued)
        self._check(is_queued, f"{len(queued)} payments to {NEW_BANK} wait for funds")
        self.consortium.govern("bank", "suspend", SUSPENDED_BANK)
        self._issue(SUSPENDED_BANK, FUNDS_MINOR, "EUR")
        outcome = bank.pay(payee, "1.00", "USD")
        reason = outcome.reason.code if isinstance(outcome, Rejected) else str(outcome)
        self._check(reason == "DECLINED", f"a new payment is rejected with {reason}")
        self.load.wait_for_progress()
        is_waiting = bank.balance(confirmed=True).minor["EUR"] == FUNDS_MINOR
        self._check(is_waiting, "funds have arrived, but the queued payments stay queued")

        self.consortium.govern("bank", "reinstate", SUSPENDED_BANK)
        outcomes = [bank.wait_for_outcome(entry.reference, timeout_s=BUSY_S) for entry in queued]
        self._check(all(outcomes), "once the bank is reinstated, its queue settles")
        self.summary["while suspended"] = reason
        self.summary["settled after reinstatement"] = sum(map(bool, outcomes))

    def rotate_keys(self, first_receipt: Path) -> None:
        self.console.begin_chapter(
            f"Rotate the keys of {ROTATING_BANK}'s validator",
            "One command. The node keeps running, and no other bank acts.",
        )
        party, old_key = self.consortium.parties[ROTATING_BANK], self._fetch_vote_key()
        party.run("members", "rotate-keys", "--config", "node/node.toml", "--as", party.name)
        self.load.wait_for_progress()
        self.summary["vote key replaced"] = self._fetch_vote_key() != old_key
        self._check(self.summary["vote key replaced"], "the validator has a new vote key")
        verify = "receipt", "verify", f"../exchange/{first_receipt.name}"
        self.consortium.parties[NEW_BANK].run(*verify, "--genesis", "genesis.json")
        self.console.print_success("the first receipt, signed with the old keys, still verifies")

    def reconcile(self) -> None:
        self.console.begin_chapter("Check that no payment was lost")
        self.load.stop()
        payments = sum(self.load.settled.values())
        changes = {name: -count for name, count in self.load.settled.items()} | {ISSUER: payments}
        has_exact_balances = all(
            wallet.balance(confirmed=True).minor["USD"] == FUNDS_MINOR + changes.get(name, 0)
            for name, wallet in self.wallets.items()
        )
        self._check(has_exact_balances, f"every balance matches the {payments:,} settled payments")
        self.summary |= {"payments": payments, "state_roots": self.consortium.wait_for_same_state()}
        self.console.print_success("all five nodes have the same state root")

    def _fetch_vote_key(self) -> bytes:
        """Return the rotating validator's vote key, from the proven validator set."""
        wallet = self.wallets[ROTATING_BANK]
        wallet.record("members")
        node_id = self.consortium.parties[ROTATING_BANK].fetch_status()["node"]
        return wallet.wallet.reader.members.vote_keys[node_id]

    def _open_wallet(self, name: str) -> None:
        wallet = open_root_wallet(self.consortium.parties[name], name)
        self.wallets[name] = self.stack.enter_context(wallet)

    def _start_paying(self, name: str) -> None:
        wallet = self.stack.enter_context(open_root_wallet(self.consortium.parties[name], name))
        self.stack.callback(self.load.stop)  # before the wallet closes
        self.load.add_payer(name, wallet, self.wallets[ISSUER].account)
        self.load.wait_for_progress()

    def _issue(self, name: str, amount_minor: int, asset: str) -> Settled:
        amount = f"{amount_minor // 100}.00"
        outcome = self.wallets[ISSUER].issue(self.wallets[name].account, amount, asset)
        if not isinstance(outcome, Settled):
            raise ScriptError(f"the issuance to {name} did not settle: {outcome}")
        return outcome

    def _check(self, passed: bool, text: str) -> None:
        self.passed &= self.console.check(passed, text)
