"""The `disaster` demo: two of four validators lose their disks under load, and the operators
recover the network.

The banks pay through the SDK throughout, and their wallets are not restarted or reconfigured.
Afterwards, every receipt from before the loss is looked up on every validator.
"""

import argparse
import asyncio
import json
import shutil
import signal
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from demos.display import DemoConsole
from demos.network import DemoSetup, Terminal, load_root_wallet, run_demo
from localnet.network import BOOKS, BUSY_S, OBSERVER, LocalNetwork, ScriptError, wait_until
from tallystick import Settled, Wallet
from tallystick.consensus.accountability.double_sign_guard import generation_for_view
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.transactions.codec import body_id

RECEIPTS_BEFORE_LOSS = 200
RECEIPTS_AFTER_RECOVERY = 50
PAYERS_PER_BANK = 3
PAUSE_S = 0.05
"""The pause between one payer's payments."""
RECOVERY_TARGET_S = 60

Summary = dict[str, Any]
"""The summary that `--json` writes."""


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the disaster demo. Return 0 if all checks passed."""
    setup = DemoSetup("recovering from the loss of two of four validators", books=True)
    return run_demo(console, options, setup, run_chapters)


def run_chapters(console: DemoConsole, network: LocalNetwork) -> tuple[bool, Summary]:
    """Run the chapters after the first. Return whether all checks passed, and the summary."""
    earlier, later, outage_s = asyncio.run(run_disaster_under_load(console, network))
    console.begin_chapter(
        "Check that no payment was lost",
        "Every receipt is compared with the ledger of every validator.",
    )
    for name in network.members:
        network.wait_ready(name, BUSY_S)
    roots = network.wait_for_same_state([*network.members, OBSERVER])
    missing = find_missing_receipts(network, earlier)
    passed = console.check(
        not missing,
        f"{len(earlier) - len(missing):,} of {len(earlier):,} receipts from before the loss are in "
        "all four ledgers",
    )
    passed &= console.check(
        not find_missing_receipts(network, later),
        f"the same wallets verified {len(later):,} new receipts, including the payments that "
        "waited through the outage",
    )
    console.print_success(f"{len(roots)} nodes have the same state root")
    height = max(receipt.block.header.height for receipt in later)
    wait_until(
        lambda: network.status(BOOKS, BUSY_S)["height"] >= height,
        f"the books service did not reach block {height}",
        BUSY_S,
    )
    console.print_success("the books service followed the recovery without a restart")
    rows = [
        ("from the loss to the next receipt", f"{outage_s:.0f} s (target: {RECOVERY_TARGET_S} s)"),
        ("receipts from before the loss", f"{len(earlier):,}"),
        ("receipts lost", f"{len(missing):,}"),
    ]
    console.print_table("Summary", rows)
    summary = {
        "outage_s": round(outage_s, 1),
        "receipts_before": len(earlier),
        "receipts_lost": len(missing),
        "state_roots": roots,
    }
    return passed, summary


async def run_disaster_under_load(
    console: DemoConsole, network: LocalNetwork
) -> tuple[list[Receipt], list[Receipt], float]:
    """Return the receipts from before and after the recovery, and the length of the outage."""
    console.begin_chapter(
        "Back up the keys and start paying",
        "Each bank keeps a copy of its node's keys and settings, without the double-sign guard.",
    )
    for name in network.members:
        back_up_keys(network, name)
    receipts: list[Receipt] = []
    stop = asyncio.Event()
    async with AsyncExitStack() as stack:
        payers = await start_payers(stack, network, receipts, stop)
        await wait_for_receipts(receipts, RECEIPTS_BEFORE_LOSS, payers)
        console.print_success(f"{len(receipts):,} payments have settled, and more are in flight")
        lost = await asyncio.to_thread(destroy_two_validators, console, network)
        lost_s = time.monotonic()
        await asyncio.to_thread(freeze_and_plan, console, network, lost)
        await asyncio.to_thread(apply_everywhere, console, network, lost)
        while not any(map(is_from_new_generation, receipts)):
            await wait_for_receipts(receipts, len(receipts) + 1, payers)
        outage_s = time.monotonic() - lost_s
        console.print_success(f"payments settle again, {outage_s:.0f} s after the loss")
        await wait_for_receipts(receipts, len(receipts) + RECEIPTS_AFTER_RECOVERY, payers)
        stop.set()
        await asyncio.wait_for(asyncio.gather(*payers), BUSY_S)
    earlier = [receipt for receipt in receipts if not is_from_new_generation(receipt)]
    return earlier, list(filter(is_from_new_generation, receipts)), outage_s


def is_from_new_generation(receipt: Receipt) -> bool:
    return generation_for_view(receipt.block.certificate.view) > 0


# -- Load ------------------------------------------------------------------------------------------


async def start_payers(
    stack: AsyncExitStack, network: LocalNetwork, receipts: list[Receipt], stop: asyncio.Event
) -> list[asyncio.Task[None]]:
    """Fund each bank, and let it pay another bank until `stop` is set or `stack` is closed."""

    async def pay_repeatedly(wallet: Wallet, creditor: str) -> None:
        while not stop.is_set():
            outcome = await wallet.pay(creditor, "1.00", "USD")
            if not isinstance(outcome, Settled):
                raise ScriptError(f"a payment did not settle: {outcome}")
            receipts.append(outcome.receipt)
            await asyncio.sleep(PAUSE_S)

    issuer = await stack.enter_async_context(load_root_wallet(network, "central-bank"))
    wallets = [
        await stack.enter_async_context(load_root_wallet(network, name)) for name in network.members
    ]
    payers = []
    for wallet, payee in zip(wallets, [*wallets[1:], wallets[0]], strict=True):
        await issuer.issue(wallet.account, "10000.00", "USD")
        for _ in range(PAYERS_PER_BANK):
            payers.append(asyncio.create_task(pay_repeatedly(wallet, payee.account.hex())))
            stack.callback(payers[-1].cancel)
    return payers


async def wait_for_receipts(
    receipts: list[Receipt], count: int, payers: Sequence[asyncio.Task[None]]
) -> None:
    """Wait until there are `count` receipts. Raises the error of a payer that has failed."""
    deadline_s = time.monotonic() + BUSY_S
    while len(receipts) < count:
        failed, _ = await asyncio.wait(payers, timeout=PAUSE_S)
        for payer in failed:
            payer.result()
        if time.monotonic() > deadline_s:
            raise ScriptError(f"only {len(receipts)} of {count} payments settled in {BUSY_S:.0f} s")


def find_missing_receipts(network: LocalNetwork, receipts: Sequence[Receipt]) -> list[Receipt]:
    """Return the receipts whose block or transaction is missing from some validator's ledger."""
    heights = {receipt.block.header.height for receipt in receipts}

    def fetch_entries(name: str) -> set[tuple[str, str]]:
        responses = [network.get(name, f"/v1/blocks/{height}", BUSY_S) for height in heights]
        blocks = [json.loads(body) for status, body in responses if status == 200]
        return {(block["link"], body) for block in blocks for body in block["body_ids"]}

    with ThreadPoolExecutor() as pool:
        entries = set.intersection(*pool.map(fetch_entries, network.members))
    return [
        receipt
        for receipt in receipts
        if (
            compute_link(receipt.block.header, receipt.block.result).hex(),
            body_id(receipt.transaction).hex(),
        )
        not in entries
    ]


# -- The disaster ----------------------------------------------------------------------------------


def get_key_backup(network: LocalNetwork, name: str) -> Path:
    return network.folder / "key-backups" / name


def back_up_keys(network: LocalNetwork, name: str) -> None:
    """Copy a validator's keys and settings, as its operator would to another site."""
    excluded = shutil.ignore_patterns("data", "archive", "guard", "node.log")
    shutil.copytree(network.node_folder(name), get_key_backup(network, name), ignore=excluded)


def destroy_disk(network: LocalNetwork, name: str) -> None:
    """Delete a killed validator's folder, and replace it with the backup of its keys."""
    shutil.rmtree(network.node_folder(name))
    shutil.copytree(get_key_backup(network, name), network.node_folder(name))


def destroy_two_validators(console: DemoConsole, network: LocalNetwork) -> list[str]:
    """Destroy the leader and one other validator, and return their names."""
    console.begin_chapter(
        "Lose two validators", "Two of four cannot form a quorum, so settlement stops."
    )
    leader = network.find_leader()
    lost = [leader, next(name for name in reversed(network.members) if name != leader)]
    for name in lost:
        network.running[name].process.kill()
    for name in lost:
        network.kill(name)
        destroy_disk(network, name)
        console.print_injected_fault(f"{name} lost its disk; only the backup of its keys remains")
    return lost


# -- The recovery ----------------------------------------------------------------------------------


def run_step(terminal: Terminal, *arguments: str, last: int = 0) -> None:
    exit_code, output = terminal.run("recover", *arguments, last=last)
    if exit_code != 0:
        raise ScriptError(f"`tallystick recover {arguments[0]}` failed: {output}")


def freeze_and_plan(console: DemoConsole, network: LocalNetwork, lost: Sequence[str]) -> None:
    console.begin_chapter(
        "Freeze the survivors and make a plan",
        "Each survivor signs a report. One report is not enough.",
    )
    terminal = Terminal(console, network.folder)
    survivors = [name for name in network.members if name not in lost]
    reports = [f"{name}.report.json" for name in survivors]
    for name, report in zip(survivors, reports, strict=True):
        network.signal(name, signal.SIGTERM)
        config = f"nodes/{name}/node.toml"
        run_step(terminal, "freeze", "--config", config, "--out", report, "--yes")
    options = ("--genesis", "genesis.json", "--out", "plan.json")
    exit_code, _ = terminal.run("recover", "plan", reports[0], *options)
    if not console.check(exit_code == 1, "the plan refuses a single report"):
        raise ScriptError("a single report was enough for a plan")
    run_step(terminal, "plan", *reports, *options)


def apply_everywhere(console: DemoConsole, network: LocalNetwork, lost: Sequence[str]) -> None:
    console.begin_chapter(
        "Apply the plan",
        "The survivors go first. The lost validators then download the ledger from them.",
    )
    terminal = Terminal(console, network.folder)

    def apply_and_start(name: str) -> None:
        run_step(terminal, "apply", "plan.json", "--config", f"nodes/{name}/node.toml", last=1)
        network.start(name)

    for name in network.members:
        if name not in lost:
            apply_and_start(name)
    for name in network.members:
        if name not in lost:
            wait_until_listening(network, name)
    for name in lost:
        apply_and_start(name)


def wait_until_listening(network: LocalNetwork, name: str) -> None:
    """Wait until a node responds. Without a quorum, it does not become ready."""
    network.running[name].wait_ready(lambda: network.get(name, "/v1/status"), BUSY_S)
