"""The `recovery` demo: operators recover from a lost payment, a stolen disk, a flipped bit and the
loss of two of four validators.

Every step uses a command that is available to operators, and every check that must pass is paired
with one that must fail. The banks' wallets are never restarted or reconfigured.
"""

import re
import shutil
import signal
import time
from pathlib import Path

import msgspec

from demos.disaster import back_up_keys, destroy_disk, find_missing_receipts, wait_until_listening
from demos.dropped_connection import dropping_connections
from demos.interbank_load import InterbankLoad
from demos.network import Demo
from demos.plaintext_search import decrypt_backup, find_plaintext_values
from localnet.network import BOOKS, OBSERVER
from localnet.waiting import wait_until
from tallystick.consensus.accountability.double_sign_guard import generation_for_view
from tallystick.network.proofs.json_format import absence_from_bytes
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import decode

PAYERS_PER_BANK = 3
BACKED_UP_NODE, DAMAGED_NODE = "bank-a", "bank-c"
STORAGE_KEY = f"nodes/{BACKED_UP_NODE}/keys/storage.key"
RECOVERY_TARGET_S = 60


class RecoveryDemo(Demo):
    """The regulator's observer joins during the demo."""

    headline = "operators repair a disk, restore a backup and rebuild validators"
    services = (BOOKS,)
    window_s = 5

    def run_chapters(self) -> None:
        for name in self.network.members:
            back_up_keys(self.network, name)
            self.issue(self.get_wallet(name).account, "100000.00")
        self.lose_payment()
        self.join_observer()
        self.search_stolen_disk()
        self.corrupt_and_repair()
        self.restore_backup()
        self.lose_two_validators()
        self.check_receipts()

    def lose_payment(self) -> None:
        self.console.begin_chapter(
            "Lose a payment in transit",
            "An app's connection fails during a request, so it must not pay again yet. Other "
            "payments continue. After the deadline, the ledger proves that it will never settle.",
        )
        with dropping_connections(self.network, self.folder / "dying-line.json"):
            output = self.terminal.run(
                f"pay {self.network.root_accounts['bank-b']} 12.50 USD --as bank-a --network "
                f"dying-line.json --keep signed.txt --valid-for {self.window_s} --timeout 1",
                exit_codes=(3,),
            )
        self.console.print_success("the outcome is unknown (exit 3)")
        load = self.start_load()
        load.wait_for_progress(10 if self.options.quick else 40)
        self.receipts = [payment.receipt for payment in load.stop()]
        self.console.print_success(f"{len(self.receipts):,} other payments have settled")
        payment = " ".join(re.findall(r"(?m)^ +(?:account|id|digest) +([0-9a-f]+)$", output))
        prove = f"receipt absent {payment} --transaction signed.txt --out absent.json --as bank-a"

        def has_proof() -> bool:
            self.terminal.execute(prove, exit_codes=(0, 3))  # 3 until the deadline's window ends
            return (self.folder / "absent.json").exists()

        wait_until(has_proof, "the ledger has no non-inclusion proof")
        self.console.print_command(f"tallystick {prove}")
        self.console.print_success("the app can now safely pay again")
        proof = absence_from_bytes((self.folder / "absent.json").read_bytes()).proof
        self.summary["absent_at_height"] = proof.block.header.height
        self.terminal.verify_offline("absent.json", "the non-inclusion proof")

    def join_observer(self) -> None:
        self.console.begin_chapter(
            "Add a regulator's node",
            "The node starts with an empty disk and downloads a snapshot from the validators. It "
            "trusts only what a quorum has signed.",
        )
        self.console.print_command(
            f"tallystick observer run --config observers/{OBSERVER}/node.toml --join"
        )
        log = self.network.start(OBSERVER, "--join").log
        self.network.wait_ready(OBSERVER)
        heights = re.findall(rf"(?m)^{OBSERVER} joined at height (\d+) ", log.read_text())
        self.check(heights, "the node joined from a snapshot", f"see {log}")
        self.summary["joined_at_height"] = int(heights[0])
        self.compare_state_roots()

    def search_stolen_disk(self) -> None:
        self.console.begin_chapter(
            "Search a stolen disk",
            f"While {DAMAGED_NODE} is down for maintenance, a thief copies its data directory and "
            f"{BACKED_UP_NODE}'s backup, but not the keys. The thief searches both for the banks' "
            "names and for known payments.",
        )
        config = f"--config nodes/{BACKED_UP_NODE}/node.toml"
        output = self.terminal.run(
            f"ledger backup {config} --to backup --token tokens/operator.jwt"
        )
        self.summary["backup_state_root"] = re.findall("state root ([0-9a-f]{64})", output)[0]
        self.network.signal(DAMAGED_NODE, signal.SIGTERM)
        backup, stolen, decrypted = (
            self.folder / name for name in ("backup", "stolen", "decrypted")
        )
        shutil.copytree(self.network.node_folder(DAMAGED_NODE) / "data", stolen / "data")
        shutil.copytree(backup, stolen / "backup", ignore=shutil.ignore_patterns("genesis.json"))
        decrypt_backup(backup, self.folder / STORAGE_KEY, decrypted)
        self.summary["readable"] = {}
        for category, values in self.collect_search_values().items():
            thief, owner = (
                len(find_plaintext_values(path, values)) for path in (stolen, decrypted)
            )
            self.summary["readable"][category] = {
                "known": len(values),
                "thief": thief,
                "owner": owner,
            }
            self.check(
                thief == 0 < owner == len(values),
                f"{category:20} {thief} of {len(values)} found by the thief, {owner} with the key",
            )

    def collect_search_values(self) -> dict[str, set[bytes]]:
        """Return the values to search for, by category, encoded as the ledger stores them."""
        signed = {receipt.transaction for receipt in self.receipts[:100]}
        transfers = [entry for entry in map(decode, signed) if isinstance(entry, Transfer)]
        encode = msgspec.msgpack.encode
        return {
            "names of banks": {name.encode() for name in self.network.bank_ids},
            "accounts": {
                account for entry in transfers for account in (entry.account, entry.creditor)
            },
            "payment ids": {entry.id for entry in transfers},
            "currency and amount": {
                encode(entry.asset) + encode(entry.amount_minor) for entry in transfers
            },
            "signed payments": signed,
        }

    def corrupt_and_repair(self) -> None:
        self.console.begin_chapter(
            "Detect and repair disk corruption",
            f"One bit is flipped on the disk of {DAMAGED_NODE}, which is still down.",
        )
        config = f"--config nodes/{DAMAGED_NODE}/node.toml"
        self.terminal.run(f"ledger verify {config}")
        files = (self.network.node_folder(DAMAGED_NODE) / "data" / "ledger").glob("*.ldb")
        self.flip_bit(max(files, key=lambda path: path.stat().st_size))
        output = self.terminal.run(f"ledger verify {config}", exit_codes=(3,))
        self.summary["damaged_heights"] = list(map(int, re.findall(r"\(height (\d+)\)", output)))
        self.console.print_success("the corruption was detected and located (exit 3)")
        self.terminal.run(f"ledger repair {config}", last=3)
        self.restart(DAMAGED_NODE)

    def restore_backup(self) -> None:
        self.console.begin_chapter(
            "Restore a backup",
            "The regulator's disk is lost. Its node is restored from a backup kept in untrusted "
            "storage.",
        )
        self.network.kill(OBSERVER)
        shutil.rmtree(self.network.node_folder(OBSERVER) / "data")
        options = f"--config observers/{OBSERVER}/node.toml --key file:{STORAGE_KEY}"
        shutil.copytree(self.folder / "backup", self.folder / "backup-changed")
        self.flip_bit(self.folder / "backup-changed" / "rows-000000.seg")
        self.terminal.run(f"ledger restore backup-changed {options}", exit_codes=(1,))
        self.console.print_success("a modified backup is refused (exit 1)")
        output = self.terminal.run(f"ledger restore backup {options}")
        is_verified = f"state root {self.summary['backup_state_root']}" in output
        self.check(is_verified, "the original backup was restored, and its state root verified")
        self.restart(OBSERVER)

    def lose_two_validators(self) -> None:
        self.console.begin_chapter(
            "Lose two validators under load",
            "Two of four cannot form a quorum, so settlement stops. Each bank has kept a copy of "
            "its node's keys and settings, without the double-sign guard.",
        )
        network, load = self.network, self.start_load()
        load.wait_for_progress(3)
        leader = network.find_leader()
        lost = [leader, next(name for name in reversed(network.members) if name != leader)]
        for name in lost:
            network.running[name].process.kill()
        for name in lost:
            network.kill(name)
            destroy_disk(network, name)
            self.console.print_injected_fault(f"{name} lost its disk; only its keys remain")
        lost_s = time.monotonic()
        self.recover([name for name in network.members if name not in lost], lost)
        wait_until(
            lambda: any(is_from_new_generation(payments[-1].receipt) for payments in load.settled),
            "no payment settled after the recovery",
        )
        outage_s = self.summary["outage_s"] = round(time.monotonic() - lost_s, 1)
        self.console.print_success(
            f"payments settle again, {outage_s:.0f} s after the loss (target: {RECOVERY_TARGET_S} s)"
        )
        load.wait_for_progress(3)
        self.receipts += [payment.receipt for payment in load.stop()]

    def recover(self, survivors: list[str], lost: list[str]) -> None:
        self.console.begin_chapter(
            "Make a recovery plan and apply it",
            "Each survivor signs a report. The survivors apply the plan first, and the lost "
            "validators then download the ledger from them.",
        )
        run, reports = self.terminal.run, [f"{name}.report.json" for name in survivors]
        for name, report in zip(survivors, reports, strict=True):
            self.network.signal(name, signal.SIGTERM)
            run(f"recover freeze --config nodes/{name}/node.toml --out {report} --yes")
        options = "--genesis genesis.json --out plan.json"
        run(f"recover plan {reports[0]} {options}", exit_codes=(1,))
        self.console.print_success("a single report is not enough")
        run(f"recover plan {' '.join(reports)} {options}")
        for group in (survivors, lost):
            for name in group:
                run(f"recover apply plan.json --config nodes/{name}/node.toml", last=1)
                self.network.start(name)
            for name in group:
                wait_until_listening(self.network, name)

    def check_receipts(self) -> None:
        self.console.begin_chapter(
            "Check that no payment was lost",
            "Every receipt is compared with the ledger of every validator.",
        )
        for name in self.network.members:
            self.network.wait_ready(name)
        self.network.wait_for_same_state(self.network.members)
        later_count = sum(map(is_from_new_generation, self.receipts))
        earlier_count = self.summary["receipts_before"] = len(self.receipts) - later_count
        missing_count = len(find_missing_receipts(self.network, self.receipts))
        claim = f"all four have the {earlier_count} receipts from before the loss, and {later_count} new ones"
        self.expect(missing_count, 0, claim, "receipts_lost")
        height = max(receipt.block.header.height for receipt in self.receipts)
        wait_until(
            lambda: self.network.status(BOOKS)["height"] >= height,
            f"the books service did not reach block {height}",
        )
        self.console.print_success("the books service followed the recovery without a restart")

    def start_load(self) -> InterbankLoad:
        """Let each bank pay the next one."""
        load, banks = InterbankLoad(), self.network.members
        self.clients.callback(load.stopping.set)
        for payer, payee in [*zip(banks, [*banks[1:], banks[0]], strict=True)] * PAYERS_PER_BANK:
            load.add_payer(self.get_wallet(payer), self.network.root_accounts[payee])
        return load

    def restart(self, name: str) -> None:
        self.network.start(name)
        self.network.wait_ready(name)
        self.compare_state_roots()

    def flip_bit(self, path: Path) -> None:
        """Flip one bit near the start of a database file, where its data blocks are."""
        data = bytearray(path.read_bytes())
        offset = len(data) // 20
        data[offset] ^= 1
        path.write_bytes(data)
        self.console.print_injected_fault(f"flipped one bit of {path.name}, in byte {offset:,}")


def is_from_new_generation(receipt: Receipt) -> bool:
    return generation_for_view(receipt.block.certificate.view) > 0
