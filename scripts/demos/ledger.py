"""The `ledger` demo: what a bank can prove and recover after something goes wrong.

A payment is lost in transit and proven never to settle. A regulator joins from a snapshot. A stolen
disk reveals nothing. A flipped bit is located and repaired. A backup is verified against its state
root. Every step uses a command that is available to operators, and every check that must pass is
paired with one that must fail.
"""

import argparse
import asyncio
import re
import shutil
import signal
from pathlib import Path
from typing import Any

import msgspec

import demos.day
import demos.expected_balances
from demos.bank_clients import BankWallets, DayResults
from demos.display import DemoConsole
from demos.dropped_connection import dropping_connections
from demos.network import DemoSetup, Terminal, run_demo
from demos.plaintext_search import decrypt_backup, find_plaintext_values
from demos.settlement import DAY_FILE, PAYMENTS_PER_S
from localnet.network import OBSERVER, LocalNetwork
from tallystick.network.proofs.json_format import absence_from_bytes
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import decode

PAYMENTS = 1_000
WINDOW_S = 5
"""The length of an expiry window. A production network uses one minute."""
KNOWN_PAYMENTS = 100
"""The number of payments that the thief knows and searches for."""
BACKED_UP_NODE, DAMAGED_NODE = "bank-a", "bank-c"
STORAGE_KEY = "keys/storage.key"

Summary = dict[str, Any]
"""The summary that `--json` writes."""


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the ledger demo. Return 0 if all checks passed."""
    headline = "proof and recovery when things go wrong"
    setup = DemoSetup(headline, observer=False, window_s=WINDOW_S)
    return run_demo(console, options, setup, run_chapters)


def run_chapters(console: DemoConsole, network: LocalNetwork) -> tuple[bool, Summary]:
    """Run chapters 2 to 8. Return whether all checks passed, and the summary."""
    terminal = Terminal(console, network.folder)
    summary = Summary()
    lost_payment = lose_payment(terminal, network)
    day_results = asyncio.run(settle_payments(console, network))
    passed = prove_non_inclusion(terminal, lost_payment, summary)
    passed &= join_observer(console, network, summary)
    passed &= search_stolen_disk(terminal, network, day_results, summary)
    passed &= corrupt_and_repair(terminal, network, summary)
    passed &= restore_backup(terminal, network, summary)
    summary["state_roots"] = network.wait_for_same_state(network.running)
    console.print_table("Summary", build_summary_rows(summary))
    return passed, summary


def lose_payment(terminal: Terminal, network: LocalNetwork) -> list[str]:
    """Send a payment that never reaches a node. Return its account, id and digest as the CLI
    reports them.
    """
    terminal.stage.begin_chapter(
        "Lose a payment in transit",
        "An app's connection fails during a request. The app cannot tell whether the payment "
        "was received, so it must not pay again yet.",
    )
    roots = {entry["name"]: entry["root_account"] for entry in network.document["participants"]}
    with dropping_connections(network, network.folder / "dying-line.json"):
        exit_code, output = terminal.run(
            *("pay", roots["bank-b"], "12.50", "USD", "--as", "bank-a"),
            *("--network", "dying-line.json", "--keep", "signed.txt"),
            *("--valid-for", str(WINDOW_S), "--timeout", "1"),
        )
    terminal.stage.check(exit_code == 3, f"the outcome is unknown (exit {exit_code})")
    return re.findall(r"(?m)^ +(?:account|id|digest) +([0-9a-f]+)$", output)


async def settle_payments(console: DemoConsole, network: LocalNetwork) -> DayResults:
    rows = list(demos.expected_balances.read_rows(DAY_FILE))
    issues = [row for row in rows if row.payer == demos.day.CENTRAL_BANK]
    payments = [row for row in rows if row.payer != demos.day.CENTRAL_BANK][:PAYMENTS]
    customer_names = sorted(
        {row.payer for row in payments} | {row.receiver for row in issues + payments}
    )
    console.begin_chapter(
        "Settle other payments",
        f"Open {len(customer_names)} customer accounts and send the first {PAYMENTS:,} payments from "
        f"{DAY_FILE.name}.",
    )
    async with BankWallets(network) as wallets:
        steps = len(customer_names) + len(issues) + len(payments)
        with console.progress("opening accounts and sending payments", steps) as bar:
            await wallets.open_accounts(customer_names, bar.advance)
            await wallets.issue(issues, bar.advance)
            await wallets.submit_payments(payments, PAYMENTS_PER_S, bar.advance)
    console.print_success(
        f"{wallets.day.completed_count:,} payments are final, each with a verified receipt"
    )
    return wallets.day


def prove_non_inclusion(terminal: Terminal, lost_payment: list[str], summary: Summary) -> bool:
    terminal.stage.begin_chapter(
        "Prove that the lost payment will never settle",
        "Ordered transactions are recorded in a Merkle tree by deadline. Once the deadline "
        "has passed, a missing payment can never be added.",
    )
    proof_path = terminal.folder / "absent.json"
    exit_code, _ = terminal.run(
        *("receipt", "absent", *lost_payment, "--transaction", "signed.txt"),
        *("--out", proof_path.name, "--as", "bank-a"),
    )
    if not terminal.stage.check(exit_code == 0, "the app can now safely pay again"):
        return False
    summary["absent_at_height"] = absence_from_bytes(
        proof_path.read_bytes()
    ).proof.block.header.height
    return terminal.check_offline_verification(proof_path, "the non-inclusion proof")


def join_observer(console: DemoConsole, network: LocalNetwork, facts: Summary) -> bool:
    console.begin_chapter(
        "Add a regulator's node",
        "The node starts with an empty disk and downloads a snapshot from the validators. It "
        "trusts only what a quorum has signed.",
    )
    console.print_command(f"tallystick observer run --config observers/{OBSERVER}/node.toml --join")
    log = network.start(OBSERVER, "--join").log
    network.wait_ready(OBSERVER)
    match = re.search(rf"(?m)^{OBSERVER} joined at height (\d+) .*$", log.read_text())
    if match is None:
        return console.check(False, "the node is running, but did not join from a snapshot")
    console.print_output(match[0])
    facts["joined_at_height"] = int(match[1])
    print_common_root(console, network)
    return True


def print_common_root(console: DemoConsole, network: LocalNetwork) -> None:
    """Print the state root that all running nodes share. Raise `ScriptError` if they do not
    converge.
    """
    roots = network.wait_for_same_state(network.running)
    (root,) = set(roots.values())
    console.print_success(f"{len(roots)} nodes have the same state root: {root[:24]}…")


def search_stolen_disk(
    terminal: Terminal, network: LocalNetwork, day_results: DayResults, summary: Summary
) -> bool:
    console = terminal.stage
    console.begin_chapter(
        "Search a stolen disk",
        f"While {DAMAGED_NODE} is down for maintenance, a thief copies its data directory and "
        f"{BACKED_UP_NODE}'s backup, but not the keys. The thief searches both for the banks' names "
        f"and {KNOWN_PAYMENTS} known payments.",
    )
    exit_code, output = terminal.run(
        *("ledger", "backup", "--config", f"nodes/{BACKED_UP_NODE}/node.toml"),
        *("--to", "backup", "--token", "tokens/operator.jwt"),
    )
    passed = console.check(exit_code == 0, f"{BACKED_UP_NODE} was backed up while running")
    summary["backup_state_root"] = parse_state_root(output)
    network.signal(DAMAGED_NODE, signal.SIGTERM)
    stolen_folder, decrypted_folder = network.folder / "stolen", network.folder / "backup-opened"
    shutil.copytree(network.node_folder(DAMAGED_NODE) / "data", stolen_folder / "data")
    ignore_public = shutil.ignore_patterns("genesis.json")
    shutil.copytree(network.folder / "backup", stolen_folder / "backup", ignore=ignore_public)
    decrypt_backup(
        network.folder / "backup",
        network.node_folder(BACKED_UP_NODE) / STORAGE_KEY,
        decrypted_folder,
    )
    summary["readable"] = {}
    for category, values in collect_search_values(network, day_results).items():
        found_by_thief = len(find_plaintext_values(stolen_folder, values))
        found_with_key = len(find_plaintext_values(decrypted_folder, values))
        summary["readable"][category] = {
            "known": len(values),
            "thief": found_by_thief,
            "owner": found_with_key,
        }
        passed &= console.check(
            found_by_thief == 0 and found_with_key == len(values),
            f"{category:20} {found_by_thief} of {len(values)} found by the thief, {found_with_key} with the backup's key",
        )
    return passed


def collect_search_values(network: LocalNetwork, day_results: DayResults) -> dict[str, set[bytes]]:
    """Return the values to search for, by category, encoded as the ledger stores them."""
    receipts = [
        outcome.receipt for outcome in day_results.outcomes.values() if outcome.receipt is not None
    ]
    signed_transactions = [receipt.transaction for receipt in receipts[:KNOWN_PAYMENTS]]
    transfers = [
        transaction
        for transaction in map(decode, signed_transactions)
        if isinstance(transaction, Transfer)
    ]
    encode = msgspec.msgpack.encode
    return {
        "names of banks": {entry["name"].encode() for entry in network.document["participants"]},
        "accounts": {transfer.account for transfer in transfers}
        | {transfer.creditor for transfer in transfers},
        "payment ids": {transfer.id for transfer in transfers},
        "currency and amount": {
            encode(transfer.asset) + encode(transfer.amount_minor) for transfer in transfers
        },
        "signed payments": set(signed_transactions),
    }


def corrupt_and_repair(terminal: Terminal, network: LocalNetwork, summary: Summary) -> bool:
    console = terminal.stage
    console.begin_chapter(
        "Detect and repair disk corruption",
        f"One bit is flipped on the disk of {DAMAGED_NODE}, which is still down.",
    )
    config_args = ("--config", f"nodes/{DAMAGED_NODE}/node.toml")
    exit_code, _ = terminal.run("ledger", "verify", *config_args)
    passed = console.check(exit_code == 0, "the ledger is intact before the change")
    files = (network.node_folder(DAMAGED_NODE) / "data" / "ledger").glob("*.ldb")
    console.print_injected_fault(flip_bit(max(files, key=lambda path: path.stat().st_size)))
    exit_code, output = terminal.run("ledger", "verify", *config_args)
    passed &= console.check(
        exit_code == 3, f"the corruption was detected and located (exit {exit_code})"
    )
    summary["damaged_heights"] = [int(height) for height in re.findall(r"\(height (\d+)\)", output)]
    exit_code, _ = terminal.run("ledger", "repair", *config_args, last=3)
    passed &= console.check(
        exit_code == 0, "the ledger was rebuilt, and all data from peers was verified"
    )
    network.start(DAMAGED_NODE)
    network.wait_ready(DAMAGED_NODE)
    print_common_root(console, network)
    return passed


def flip_bit(path: Path) -> str:
    """Flip one bit near the start of a database file, where its data blocks are. Return a
    description of the change.
    """
    data = bytearray(path.read_bytes())
    offset = len(data) // 20
    data[offset] ^= 1
    path.write_bytes(data)
    return f"flipped one bit of {path.name}, in byte {offset:,} of {len(data):,}"


def restore_backup(terminal: Terminal, network: LocalNetwork, summary: Summary) -> bool:
    console = terminal.stage
    console.begin_chapter(
        "Restore a backup",
        "The regulator's disk is lost. Its node is restored from a backup kept in untrusted "
        "storage.",
    )
    network.kill(OBSERVER)
    shutil.rmtree(network.node_folder(OBSERVER) / "data")
    config_args = (
        "--config",
        f"observers/{OBSERVER}/node.toml",
        "--key",
        f"file:nodes/{BACKED_UP_NODE}/{STORAGE_KEY}",
    )
    shutil.copytree(network.folder / "backup", network.folder / "backup-changed")
    console.print_injected_fault(flip_bit(network.folder / "backup-changed" / "rows-000000.seg"))
    exit_code, _ = terminal.run("ledger", "restore", "backup-changed", *config_args)
    passed = console.check(exit_code == 1, f"a modified backup is refused (exit {exit_code})")
    exit_code, output = terminal.run("ledger", "restore", "backup", *config_args)
    is_verified = exit_code == 0 and parse_state_root(output) == summary["backup_state_root"]
    passed &= console.check(
        is_verified, "the original backup was restored, and its state root verified"
    )
    network.start(OBSERVER)
    network.wait_ready(OBSERVER)
    print_common_root(console, network)
    return passed


def parse_state_root(output: str) -> str:
    """Return the hex state root in a command's output, or an empty string if there is none."""
    match = re.search(r"state root ([0-9a-f]{64})", output)
    return match[1] if match else ""


def build_summary_rows(summary: Summary) -> list[tuple[str, str]]:
    search_results = summary["readable"].values()
    found_by_thief, found_with_key = (
        sum(counts[name] for counts in search_results) for name in ("thief", "owner")
    )
    heights = ", ".join(str(height) for height in summary["damaged_heights"])
    rows = [
        (
            "lost payment",
            f"can never settle (proven at block {summary.get('absent_at_height', '–')})",
        ),
        ("regulator's node", f"joined at height {summary.get('joined_at_height', '–')}"),
        (
            "stolen disk and backup",
            f"{found_by_thief} values readable; {found_with_key} with the backup's key",
        ),
        ("flipped bit", f"found at heights {heights}; repaired from peers"),
        ("restored backup", f"state root {summary['backup_state_root'][:24]}…"),
    ]
    return rows + [
        (f"state root of {name}", f"{root[:24]}…") for name, root in summary["state_roots"].items()
    ]
