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
from demos.plaintext_search import readable, unseal
from demos.settlement import DAY, PAYMENTS_PER_S
from localnet.network import OBSERVER, LocalNetwork
from tallystick.network.proofs.json_format import absence_from_bytes
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import decode

PAYMENTS = 1_000
WINDOW_S = 5
"""The length of an expiry window. A production network uses one minute."""
KNOWN = 100
"""The number of payments that the thief knows and searches for."""
BACKED_UP, DAMAGED = "bank-a", "bank-c"
KEY = "keys/storage.key"

Facts = dict[str, Any]
"""The summary that `--json` writes."""


def play(stage: DemoConsole, options: argparse.Namespace) -> int:
    """Run the ledger demo. Return 0 if all checks passed."""
    headline = "proof and recovery when things go wrong"
    setting = DemoSetup(headline, observer=False, window_s=WINDOW_S)
    return run_demo(stage, options, setting, tell)


def tell(stage: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
    """Run chapters 2 to 8. Return whether all checks passed, and the summary."""
    terminal, facts = Terminal(stage, network.folder), Facts()
    lost = lose_a_payment(terminal, network)
    day = asyncio.run(settle_a_morning(stage, network))
    held = prove_the_loss(terminal, lost, facts)
    held &= join(stage, network, facts)
    held &= steal_a_disk(terminal, network, day, facts)
    held &= corrupt_and_repair(terminal, network, facts)
    held &= restore_the_backup(terminal, network, facts)
    facts["state_roots"] = network.wait_same_state(network.running)
    stage.table("Summary", closing_rows(facts))
    return held, facts


def lose_a_payment(terminal: Terminal, network: LocalNetwork) -> list[str]:
    """Send a payment that never reaches a node. Return its account, id and digest as the CLI
    reports them.
    """
    terminal.stage.chapter(
        "Lose a payment in transit",
        "An app's connection fails during a request. The app cannot tell whether the payment "
        "was received, so it must not pay again yet.",
    )
    roots = {entry["name"]: entry["root_account"] for entry in network.document["participants"]}
    with dropping_connections(network, network.folder / "dying-line.json"):
        code, said = terminal.run(
            *("pay", roots["bank-b"], "12.50", "USD", "--as", "bank-a"),
            *("--network", "dying-line.json", "--keep", "signed.txt"),
            *("--valid-for", str(WINDOW_S), "--timeout", "1"),
        )
    terminal.stage.check(code == 3, f"the outcome is unknown (exit {code})")
    return re.findall(r"(?m)^ +(?:account|id|digest) +([0-9a-f]+)$", said)


async def settle_a_morning(stage: DemoConsole, network: LocalNetwork) -> DayResults:
    rows = list(demos.expected_balances.read(DAY))
    issues = [row for row in rows if row.payer == demos.day.CENTRAL_BANK]
    payments = [row for row in rows if row.payer != demos.day.CENTRAL_BANK][:PAYMENTS]
    names = sorted({row.payer for row in payments} | {row.receiver for row in issues + payments})
    stage.chapter(
        "Settle other payments",
        f"Open {len(names)} customer accounts and send the first {PAYMENTS:,} payments from "
        f"{DAY.name}.",
    )
    async with BankWallets(network) as tellers:
        steps = len(names) + len(issues) + len(payments)
        with stage.progress("opening accounts and sending payments", steps) as bar:
            await tellers.open_accounts(names, bar.advance)
            await tellers.issue(issues, bar.advance)
            await tellers.play(payments, PAYMENTS_PER_S, bar.advance)
    stage.good(f"{tellers.day.done:,} payments are final, each with a verified receipt")
    return tellers.day


def prove_the_loss(terminal: Terminal, lost: list[str], facts: Facts) -> bool:
    terminal.stage.chapter(
        "Prove that the lost payment will never settle",
        "Ordered transactions are recorded in a Merkle tree by deadline. Once the deadline "
        "has passed, a missing payment can never be added.",
    )
    proof = terminal.folder / "absent.json"
    code, _ = terminal.run(
        *("receipt", "absent", *lost, "--transaction", "signed.txt"),
        *("--out", proof.name, "--as", "bank-a"),
    )
    if not terminal.stage.check(code == 0, "the app can now safely pay again"):
        return False
    facts["absent_at_height"] = absence_from_bytes(proof.read_bytes()).proof.block.header.height
    return terminal.verify(proof, "the non-inclusion proof")


def join(stage: DemoConsole, network: LocalNetwork, facts: Facts) -> bool:
    stage.chapter(
        "Add a regulator's node",
        "The node starts with an empty disk and downloads a snapshot from the validators. It "
        "trusts only what a quorum has signed.",
    )
    stage.command(f"tallystick observer run --config observers/{OBSERVER}/node.toml --join")
    log = network.start(OBSERVER, "--join").log
    network.wait_ready(OBSERVER)
    joined = re.search(rf"(?m)^{OBSERVER} joined at height (\d+) .*$", log.read_text())
    if joined is None:
        return stage.check(False, "the node is running, but did not join from a snapshot")
    stage.quote(joined[0])
    facts["joined_at_height"] = int(joined[1])
    print_common_root(stage, network)
    return True


def print_common_root(stage: DemoConsole, network: LocalNetwork) -> None:
    """Print the state root that all running nodes share. Raise `ScriptError` if they do not
    converge.
    """
    roots = network.wait_same_state(network.running)
    (root,) = set(roots.values())
    stage.good(f"{len(roots)} nodes have the same state root: {root[:24]}…")


def steal_a_disk(terminal: Terminal, network: LocalNetwork, day: DayResults, facts: Facts) -> bool:
    stage = terminal.stage
    stage.chapter(
        "Search a stolen disk",
        f"While {DAMAGED} is down for maintenance, a thief copies its data directory and "
        f"{BACKED_UP}'s backup, but not the keys. The thief searches both for the banks' names "
        f"and {KNOWN} known payments.",
    )
    code, said = terminal.run(
        *("ledger", "backup", "--config", f"nodes/{BACKED_UP}/node.toml"),
        *("--to", "backup", "--token", "tokens/operator.jwt"),
    )
    held = stage.check(code == 0, f"{BACKED_UP} was backed up while running")
    facts["backup_state_root"] = state_root_in(said)
    network.signal(DAMAGED, signal.SIGTERM)
    stolen, opened = network.folder / "stolen", network.folder / "backup-opened"
    shutil.copytree(network.folder_of(DAMAGED) / "data", stolen / "data")
    public = shutil.ignore_patterns("genesis.json")
    shutil.copytree(network.folder / "backup", stolen / "backup", ignore=public)
    unseal(network.folder / "backup", network.folder_of(BACKED_UP) / KEY, opened)
    facts["readable"] = {}
    for what, known in values_to_search_for(network, day).items():
        thief, owner = len(readable(stolen, known)), len(readable(opened, known))
        facts["readable"][what] = {"known": len(known), "thief": thief, "owner": owner}
        held &= stage.check(
            thief == 0 and owner == len(known),
            f"{what:20} {thief} of {len(known)} found by the thief, {owner} with the backup's key",
        )
    return held


def values_to_search_for(network: LocalNetwork, day: DayResults) -> dict[str, set[bytes]]:
    """Return the values to search for, by category, encoded as the ledger stores them."""
    receipts = [outcome.receipt for outcome in day.outcomes.values() if outcome.receipt is not None]
    signed = [receipt.transaction for receipt in receipts[:KNOWN]]
    paid = [each for each in map(decode, signed) if isinstance(each, Transfer)]
    write = msgspec.msgpack.encode
    return {
        "names of banks": {entry["name"].encode() for entry in network.document["participants"]},
        "accounts": {each.account for each in paid} | {each.creditor for each in paid},
        "payment ids": {each.id for each in paid},
        "currency and amount": {write(each.asset) + write(each.amount_minor) for each in paid},
        "signed payments": set(signed),
    }


def corrupt_and_repair(terminal: Terminal, network: LocalNetwork, facts: Facts) -> bool:
    stage = terminal.stage
    stage.chapter(
        "Detect and repair disk corruption",
        f"One bit is flipped on the disk of {DAMAGED}, which is still down.",
    )
    config = ("--config", f"nodes/{DAMAGED}/node.toml")
    code, _ = terminal.run("ledger", "verify", *config)
    held = stage.check(code == 0, "the ledger is intact before the change")
    files = (network.folder_of(DAMAGED) / "data" / "ledger").glob("*.ldb")
    stage.fault(flip_a_bit(max(files, key=lambda path: path.stat().st_size)))
    code, said = terminal.run("ledger", "verify", *config)
    held &= stage.check(code == 3, f"the corruption was detected and located (exit {code})")
    facts["damaged_heights"] = [int(height) for height in re.findall(r"\(height (\d+)\)", said)]
    code, _ = terminal.run("ledger", "repair", *config, last=3)
    held &= stage.check(code == 0, "the ledger was rebuilt, and all data from peers was verified")
    network.start(DAMAGED)
    network.wait_ready(DAMAGED)
    print_common_root(stage, network)
    return held


def flip_a_bit(path: Path) -> str:
    """Flip one bit near the start of a database file, where its data blocks are. Return a
    description of the change.
    """
    data = bytearray(path.read_bytes())
    at = len(data) // 20
    data[at] ^= 1
    path.write_bytes(data)
    return f"flipped one bit of {path.name}, in byte {at:,} of {len(data):,}"


def restore_the_backup(terminal: Terminal, network: LocalNetwork, facts: Facts) -> bool:
    stage = terminal.stage
    stage.chapter(
        "Restore a backup",
        "The regulator's disk is lost. Its node is restored from a backup kept in untrusted "
        "storage.",
    )
    network.kill(OBSERVER)
    shutil.rmtree(network.folder_of(OBSERVER) / "data")
    config = (
        "--config",
        f"observers/{OBSERVER}/node.toml",
        "--key",
        f"file:nodes/{BACKED_UP}/{KEY}",
    )
    shutil.copytree(network.folder / "backup", network.folder / "backup-changed")
    stage.fault(flip_a_bit(network.folder / "backup-changed" / "rows-000000.seg"))
    code, _ = terminal.run("ledger", "restore", "backup-changed", *config)
    held = stage.check(code == 1, f"a modified backup is refused (exit {code})")
    code, said = terminal.run("ledger", "restore", "backup", *config)
    proven = code == 0 and state_root_in(said) == facts["backup_state_root"]
    held &= stage.check(proven, "the original backup was restored, and its state root verified")
    network.start(OBSERVER)
    network.wait_ready(OBSERVER)
    print_common_root(stage, network)
    return held


def state_root_in(said: str) -> str:
    """Return the hex state root in a command's output, or an empty string if there is none."""
    found = re.search(r"state root ([0-9a-f]{64})", said)
    return found[1] if found else ""


def closing_rows(facts: Facts) -> list[tuple[str, str]]:
    searched = facts["readable"].values()
    thief, owner = (sum(each[name] for each in searched) for name in ("thief", "owner"))
    heights = ", ".join(str(height) for height in facts["damaged_heights"])
    rows = [
        (
            "lost payment",
            f"can never settle (proven at block {facts.get('absent_at_height', '–')})",
        ),
        ("regulator's node", f"joined at height {facts.get('joined_at_height', '–')}"),
        (
            "stolen disk and backup",
            f"{thief} values readable; {owner} with the backup's key",
        ),
        ("flipped bit", f"found at heights {heights}; repaired from peers"),
        ("restored backup", f"state root {facts['backup_state_root'][:24]}…"),
    ]
    return rows + [
        (f"state root of {name}", f"{root[:24]}…") for name, root in facts["state_roots"].items()
    ]
