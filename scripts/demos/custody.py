"""The `custody` demo: a bank keeps its signing keys in SoftHSM and removes its root token. It then
opens an account, pays through its gateway, and settles a large payment that two people approve.
"""

import os
import shlex
from collections.abc import Container
from dataclasses import replace
from typing import Any, Final

from demos.bank import DemoBank
from demos.iso_day import BICS, DayGenerator
from demos.network import Demo, format_money, map_concurrently, require_settled
from demos.terminal import ANY_EXIT, FAILURE
from localnet.network import OBSERVER, LocalNetwork
from servers.softhsm import SoftHsm
from tallystick import BlockingWallet, LocalSigner

BANK, OTHER_BANK = "bank-b", "bank-a"
TOKEN_BY_KEY: Final = {
    "root": "root",
    "opener": "services",
    "credentials": "services",
    "gateway": "services",
    "anna": "anna",
    "ben": "ben",
}
"""The bank's account keys, and the token that holds each. Anna and Ben are its treasurers."""
LARGE_MINOR: Final = 250_000_00
EXIT_NOT_FINAL: Final = 3


class CustodyDemo(Demo):
    """The bank signs with the keys in `TOKEN_BY_KEY`. The other bank uses a keystore."""

    headline = "security officers keep keys in an HSM and the root key offline"
    services = (OBSERVER,)

    def create_network(self) -> LocalNetwork:
        """Create SoftHSM's tokens, and a network whose vote keys are in one of them."""
        self.hsm = SoftHsm.create(self.folder / "hsm")
        os.environ.update(self.hsm.environment)
        for token in ("validators", *dict.fromkeys(TOKEN_BY_KEY.values())):
            self.hsm.create_token(token)
        # `network init` needs a new folder, and the tokens must exist before it runs.
        staging = self.folder / "new"
        vote_key = self.hsm.uri("validators", "NAME").replace("object=NAME", "object={name}")
        LocalNetwork.init(staging, engine=self.options.engine, vote_key=vote_key)
        for path in list(staging.iterdir()):
            path.rename(self.folder / path.name)
        staging.rmdir()
        for config in self.folder.glob("nodes/*/node.toml"):  # many processes share this machine
            config.write_text("vote_key_timeout_ms = 10000\n" + config.read_text())
        return LocalNetwork(self.folder)

    def run_chapters(self) -> None:
        self.banks = [DemoBank(self.console, self.network, name) for name in (BANK, OTHER_BANK)]
        self.bank, self.other_bank = self.banks
        map_concurrently(DemoBank.start_books, self.banks)
        reader = BlockingWallet.connect(self.folder, token=self.network.token(BANK))
        self.reader = self.clients.enter_context(reader)
        self.move_keys_into_tokens()
        self.delegate_roles()
        self.remove_root_token()
        self.onboard_customer()
        self.pay_through_gateway()
        self.approve_large_payment()
        if self.options.keep:
            self.console.print_command(f"export SOFTHSM2_CONF={os.environ['SOFTHSM2_CONF']}")

    def move_keys_into_tokens(self) -> None:
        self.console.begin_chapter(
            "Create the bank's keys in SoftHSM",
            f"The validators already vote with keys in a token. {BANK} creates six account keys, "
            "which never leave their tokens. A comment names the key that signs each command.",
        )
        self.public_keys: dict[str, str] = {}
        for name, token in TOKEN_BY_KEY.items():
            key = self.bank.query(f"keys new {shlex.quote(self.get_uri(name))}")["public_key"]
            self.public_keys[name] = key
            self.console.print_line(f"{name:12} token {token:9} {key[:16]}…")
        self.bank.run(f"account replace-keys --key {self.public_keys['root']} --as {BANK}", first=1)
        for path in list(self.folder.rglob(f"wallets/{BANK}.*")):
            path.unlink()
        self.accounts = {"root": self.network.root_accounts[BANK]}
        """The account that each key signs for."""
        self.console.print_success("the root account uses its token, and the keystore is deleted")

    def delegate_roles(self) -> None:
        self.console.begin_chapter(
            "Delegate the daily work",
            "The root account opens an account for each role. Its settlement account needs two "
            "of three keys, but one may pay 10,000 EUR at a time and 50,000 EUR a day.",
        )
        holders = {
            "account-opener": self.open_staff_account("opener"),
            "credential-signer": self.open_staff_account("credentials"),
            "settlement-account": self.open_staff_account("gateway", "anna", "ben"),
        }
        roles = (
            f'[[bank_role]]\nrole = "{role}"\nholder = "{id_}"\n' for role, id_ in holders.items()
        )
        self.bank.write_file("roles.toml", "".join(roles))
        self.sign("root", "change roles.toml --yes")
        accounts = {
            BANK: self.accounts["gateway"],
            OTHER_BANK: self.network.root_accounts[OTHER_BANK],
        }
        for account in accounts.values():
            self.issue(account, "500000.00", "EUR")
        map_concurrently(lambda bank: bank.import_payees(accounts), self.banks)
        for person in ("anna", "ben"):
            self.bank.issue_token(self.folder, person, BANK, "submit", "read:own")
        approval = self.prepare("account set-signing-limits EUR 10000 50000")
        self.sign("ben", f"approval approve {approval} --yes")
        key = {"keystore": self.get_uri("gateway"), "account": self.accounts["gateway"]}
        self.bank.configure_gateway(key, f"--root-key {shlex.quote(self.get_uri('root'))}")
        self.other_bank.configure_gateway()
        self.console.print_success("the root key has signed the gateway's descriptor")

    def remove_root_token(self) -> None:
        self.console.begin_chapter("Remove the root token", "It goes into the bank's safe.")
        self.hsm.remove_token("root")
        self.console.print_injected_fault("removed the token `root`")
        error = self.sign("root", "account open", FAILURE)
        self.check("not present" in str(error), "the root key cannot sign", error)
        self.summary["root key"] = "offline"

    def onboard_customer(self) -> None:
        self.console.begin_chapter(
            "Open a customer's account",
            "One key opens the account, and another certifies its owner's name for payers.",
        )
        key, payer = LocalSigner.generate(), self.get_wallet(OTHER_BANK)
        shop = self.sign("opener", f"account open --key {key.key.hex()}")["opened"]
        credential = self.sign("credentials", f"account badge {shop} 'Corner Shop'")["badge"]
        with BlockingWallet.connect(self.folder, key, shop, self.network.token(BANK)) as payee:
            request = payee.request("12.50", "EUR", "order-1", badge=credential)
        verified = payer.verify_request(str(request))
        require_settled(payer.pay_request(verified))
        self.expect(verified.name, "Corner Shop", f"{OTHER_BANK} verified the name, and paid")
        self.summary["customer"] = f"{verified.name}, paid"
        takeover = f"account replace-keys --holder {shop} --key {self.public_keys['opener']}"
        reason = self.sign("opener", takeover, ANY_EXIT).get("reason")
        self.expect(reason, "NOT_PERMITTED", "the opener cannot take the account over")

    def pay_through_gateway(self) -> None:
        self.console.begin_chapter(
            "Pay through the gateway",
            "The gateway signs alone, within the limits. Incoming payments reach the same account.",
        )
        outgoing, incoming = self.banks, self.banks[::-1]
        map_concurrently(lambda pair: pair[0].start_gateway(pair[1]), (outgoing, incoming))
        day, opening_minor, statuses = DayGenerator(bics=BICS[:2]), self.fetch_balance(), []
        for (payer, payee), minor in (
            (outgoing, 1_200_00),
            (incoming, 700_00),
            (outgoing, LARGE_MINOR),
        ):
            (order,) = day.payments(payer.bic, 1)
            statuses.append(payer.submit_order(replace(order, amount_minor=minor)))
            amount = format_money(minor)
            self.console.print_line(
                f"{payer.name} to {payee.name} {amount:>11} EUR  {statuses[-1]}"
            )
        claim = "the gateway's key alone cannot pay the large amount"
        self.expect(", ".join(statuses), "ACSC, ACSC, RJCT", claim, "gateway")
        self.expect(opening_minor - self.fetch_balance(), 500_00, "the small payments settled")

    def approve_large_payment(self) -> None:
        self.console.begin_chapter(
            "Approve a large payment", "Anna prepares it. It settles only when Ben signs too."
        )
        opening_minor, payee = self.fetch_balance(), self.network.root_accounts[OTHER_BANK]
        approve = f"approval approve {self.prepare(f'pay {payee} {LARGE_MINOR // 100} EUR')} --yes"
        self.sign("anna", approve, FAILURE)
        self.expect(self.fetch_balance(), opening_minor, "Anna cannot approve her own payment")
        self.bank.run(f"approval list --as {BANK} --token-file ben.jwt")
        for _ in range(2):
            self.sign("ben", approve)
        paid = f"{format_money(opening_minor - self.fetch_balance())} EUR"
        claim = "Ben approved twice, and the payment settled once"
        self.expect(paid, f"{format_money(LARGE_MINOR)} EUR", claim, "paid after approval")

    def get_uri(self, key: str) -> str:
        return self.hsm.uri(TOKEN_BY_KEY[key], key)

    def sign(self, key: str, command: str, exit_codes: Container[int] = (0,)) -> dict[str, Any]:
        """Run a command with one of the bank's keys, and return its JSON output. The printed line
        omits the options that select the key.
        """
        shown = " ".join(word[:8] + "…" if len(word) >= 40 else word for word in command.split())
        self.console.print_command(f"tallystick {shown}   # {key}")
        options = f"--keystore {shlex.quote(self.get_uri(key))} --account {self.accounts[key]}"
        token = f"--token-file {key}.jwt" if key in ("anna", "ben") else ""
        return self.bank.query(f"{command} --as {BANK} {options} {token}", exit_codes)

    def prepare(self, command: str) -> str:
        """Run a command as Anna that needs a second signature, and return the approval's id."""
        document = self.sign("anna", command, (EXIT_NOT_FINAL,))
        self.console.print_output(document["error"]["sentence"])
        return str(document["approval"])

    def open_staff_account(self, *keys: str) -> str:
        """Open an account with these keys. If there are several, two must sign."""
        options = " ".join(f"--key {self.public_keys[key]}" for key in keys)
        options += " --threshold 2 --tier 3" if len(keys) > 1 else ""
        account: str = self.sign("root", f"account open {options}")["opened"]
        self.accounts |= dict.fromkeys(keys, account)
        return account

    def fetch_balance(self) -> int:
        """Return the settlement account's proven balance in cents."""
        return self.reader.balance(self.accounts["gateway"], confirmed=True).minor["EUR"]
