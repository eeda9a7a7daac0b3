"""The `consortium` demo: four separate banks found a network, admit a fifth, suspend one and rotate
a validator's keys.

Each bank has its own folder, keys, token issuer and node (`localnet.consortium`). Three of the four
founders must sign each of the governor's decisions. Payments continue throughout.
"""

import shlex
import threading
from collections.abc import Sequence
from typing import Final

from demos.interbank_load import AMOUNT_MINOR, InterbankLoad
from demos.network import Demo, describe_outcome, require_settled, wait_until_final
from localnet.consortium import Consortium
from localnet.gateway import open_root_wallet
from tallystick import BlockingWallet, Interim, Settled, receipt_to_bytes
from tallystick.contracts.protocol_levels import NEWEST

FOUNDERS: Final = ("bank-a", "bank-b", "bank-c", "bank-d")
ISSUER, ROTATING_BANK, SUSPENDED_BANK, NEW_BANK = "bank-a", "bank-b", "bank-d", "bank-e"
GOVERNOR_THRESHOLD: Final = 3
FUNDS_MINOR: Final = 100_000_00

_PRINTING: Final = threading.Lock()


class ConsortiumDemo(Demo):
    """There is no shared network folder, so each bank's wallet uses its own node and token."""

    headline = "founders start a network, admit a bank, suspend one and rotate keys"

    def start_network(self) -> None:
        self.console.begin_chapter(
            "Found the network",
            "Each bank creates its own keys and publishes a signed descriptor. All four check and "
            "countersign the genesis. Only public files pass through the exchange folder.",
        )
        self.consortium = Consortium(self.folder, self.options.keep, self.print_command)
        self.servers.callback(self.consortium.stop)
        self.parties = self.consortium.parties
        assets = f"--asset=USD:{ISSUER}", f"--asset=EUR:{ISSUER}"
        charter = "--name=interbank", f"--engine={self.options.engine}", *assets
        self.consortium.found(FOUNDERS, FOUNDERS, GOVERNOR_THRESHOLD, charter)
        levels = {party.fetch_status()["level"] for party in self.parties.values()}
        self.expect(levels, {NEWEST}, f"four validators run at protocol level {NEWEST}")

    def run_chapters(self) -> None:
        self.load, self.payments = InterbankLoad(), dict[str, list[Settled]]()
        self.clients.callback(self.load.stopping.set)
        receipts = [self.fund(name, "USD").receipt for name in FOUNDERS]
        (self.folder / "exchange/first.receipt.json").write_bytes(receipt_to_bytes(receipts[0]))
        for name in ("bank-b", "bank-c"):
            self.start_paying(name)
        self.admit_bank()
        self.suspend_bank()
        self.rotate_keys()
        self.reconcile()

    def admit_bank(self) -> None:
        self.console.begin_chapter(
            "Admit a fifth bank under load",
            "The new bank publishes a descriptor, and three founders sign its admission. No node "
            "restarts.",
        )
        party = self.consortium.admit(NEW_BANK)
        self.load.wait_for_progress()
        self.console.print_success(f"the node of {NEW_BANK} follows the ledger; payments continue")
        self.console.begin_chapter(f"Make {NEW_BANK} a validator")
        self.consortium.make_validator(party)
        self.fund(NEW_BANK, "USD")
        self.start_paying(NEW_BANK)
        self.console.print_success(f"{NEW_BANK} pays through its own node, with its own token")
        validators = len(party.fetch_status()["members"])
        self.expect(validators, 5, "five validators settle the payments", "validators")

    def suspend_bank(self) -> None:
        self.console.begin_chapter(
            f"Suspend {SUSPENDED_BANK} with payments queued",
            "A suspended bank still receives money, but pays nothing. Its queue waits.",
        )
        bank, payee = self.get_wallet(SUSPENDED_BANK), self.get_wallet(NEW_BANK).account
        queued = [bank.queue_payment(payee, amount, "EUR") for amount in ("300.00", "200.00")]
        self.expect(set(map(type, queued)), {Interim}, f"two payments to {NEW_BANK} wait for funds")
        self.consortium.govern("bank", "suspend", SUSPENDED_BANK)
        self.fund(SUSPENDED_BANK, "EUR")
        reason = describe_outcome(bank.pay(payee, "1.00", "USD"))
        self.expect(reason, "DECLINED", "a new payment is declined", "while suspended")
        self.load.wait_for_progress()
        balance_minor = bank.balance(confirmed=True).minor["EUR"]
        self.expect(balance_minor, FUNDS_MINOR, "funds have arrived, but the payments stay queued")
        self.consortium.govern("bank", "reinstate", SUSPENDED_BANK)
        count = sum(bool(wait_until_final(bank, outcome)) for outcome in queued)
        claim = "once the bank is reinstated, its queue settles"
        self.expect(count, len(queued), claim, "settled after reinstatement")

    def rotate_keys(self) -> None:
        self.console.begin_chapter(
            f"Rotate the keys of {ROTATING_BANK}'s validator",
            "One command. The node keeps running, and no other bank acts.",
        )
        party, old_key = self.parties[ROTATING_BANK], self.fetch_vote_key()
        party.run("members", "rotate-keys", "--config", "node/node.toml", "--as", party.name)
        self.load.wait_for_progress()
        is_replaced = self.fetch_vote_key() != old_key
        self.expect(is_replaced, True, "the validator has a new vote key", "vote key replaced")
        receipt = "../exchange/first.receipt.json"
        self.parties[NEW_BANK].run("receipt", "verify", receipt, "--genesis", "genesis.json")
        self.console.print_success("the first receipt, signed with the old keys, still verifies")

    def reconcile(self) -> None:
        self.console.begin_chapter("Check that no payment was lost")
        count = self.summary["payments"] = len(self.load.stop())
        changes = {name: -len(payments) for name, payments in self.payments.items()} | {
            ISSUER: count
        }
        self.expect(
            [self.get_wallet(name).balance(confirmed=True).minor["USD"] for name in self.parties],
            [FUNDS_MINOR + AMOUNT_MINOR * changes.get(name, 0) for name in self.parties],
            f"every balance matches the {count:,} settled payments",
        )

    def compare_state_roots(self) -> None:
        self.summary["state_roots"] = self.consortium.wait_for_same_state()
        self.console.print_success("all five nodes have the same state root")

    def print_next_steps(self) -> None:
        if self.options.keep:
            self.console.print_heading("The network is still running. Try it, and then stop it:")
            command = f"cd {self.folder / NEW_BANK} && tallystick bank list --as {NEW_BANK}"
            self.console.print_command(command)
            self.console.print_command(f"kill $(cat {self.folder}/pids)")

    def print_command(self, party: str, args: Sequence[str], output: str) -> None:
        """Print a party's command and the last line of its output."""
        with _PRINTING:
            self.console.print_command(f"{party}$ tallystick {shlex.join(args)}")
            if "--json" not in args and output.strip() and args[1] != "launch":
                self.console.print_output(output.strip().splitlines()[-1])

    def open_wallet(self, name: str) -> BlockingWallet:
        return open_root_wallet(self.parties[name], name)

    def fetch_vote_key(self) -> bytes:
        """Return the rotating validator's vote key, from the proven validator set."""
        wallet = self.get_wallet(ROTATING_BANK)
        wallet.state_record("members")
        node_id = self.parties[ROTATING_BANK].fetch_status()["node"]
        return wallet.wallet.reader.members.vote_keys[node_id]

    def start_paying(self, name: str) -> None:
        wallet = self.clients.enter_context(self.open_wallet(name))
        self.payments[name] = self.load.add_payer(wallet, self.get_wallet(ISSUER).account.hex())
        self.load.wait_for_progress()

    def fund(self, name: str, asset: str) -> Settled:
        account = self.get_wallet(name).account
        return require_settled(
            self.get_wallet(ISSUER).issue(account, str(FUNDS_MINOR // 100), asset)
        )
