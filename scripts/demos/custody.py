"""The `custody` demo: a bank keeps its signing keys in SoftHSM and removes its root token. It then
opens an account, pays through its gateway, and settles a large payment that two people approve.
"""

import argparse
import asyncio
import json
import os
import subprocess
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from demos.display import DemoConsole
from demos.iso import iter_final_statuses
from demos.iso_day import BICS, DayGenerator, DemoPaymentOrder
from demos.network import DemoSetup, format_money, load_root_wallet, run_demo
from localnet.bank_services import BOOKS, HUB, BankServices, create_bank_services
from localnet.network import (
    OBSERVER,
    LocalNetwork,
    ScriptError,
    tallystick_command,
    wait_until,
)
from servers.softhsm import SoftHsm
from tallystick import LocalSigner, Wallet

BANK: Final = "bank-b"
TOKEN_BY_KEY: Final = {
    "root": "root",
    "opener": "services",
    "credentials": "services",
    "gateway": "services",
    "anna": "anna",
    "ben": "ben",
}
"""The bank's account keys, and the token that holds each. Anna and Ben are its treasurers."""
LIQUIDITY: Final = "500000.00"
LARGE_MINOR: Final = 250_000_00
TIMEOUT_S: Final = 180.0
EXIT_NOT_FINAL: Final = 3

Facts = dict[str, Any]


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the custody demo. Return 0 if all checks passed."""
    setup = DemoSetup(
        "keys in an HSM, root keys offline, and a second approver",
        ready_timeout_s=150,
        found=partial(create_network, options),
    )
    return run_demo(console, options, setup, run_chapters)


def create_network(options: argparse.Namespace, folder: Path) -> LocalNetwork:
    """Create SoftHSM's tokens in `folder`, and a network whose vote keys are in one of them."""
    hsm = SoftHsm.create(folder / "hsm")
    os.environ.update(hsm.environment)
    for token in ("validators", *dict.fromkeys(TOKEN_BY_KEY.values())):
        hsm.create_token(token)
    # `network init` needs a new folder, and the tokens must exist before it runs.
    staging = folder / "new"
    vote_key = hsm.uri("validators", "NAME").replace("object=NAME", "object={name}")
    LocalNetwork.init(staging, engine=options.engine, vote_key=vote_key)
    for path in list(staging.iterdir()):
        path.rename(folder / path.name)
    staging.rmdir()
    for config in folder.glob("nodes/bank-*/node.toml"):  # a dozen processes share this machine
        config.write_text("vote_key_timeout_ms = 10000\n" + config.read_text())
    return LocalNetwork(folder, options.keep)


def run_chapters(console: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
    """Run chapters 2 to 7. Return whether all checks passed, and the summary."""
    other_bank, bank, *_ = create_bank_services(network, BICS)
    demo = CustodyDemo(console, network, SoftHsm(network.folder / "hsm"), bank, other_bank)
    for services in (bank, other_bank):
        services.start(BOOKS)
    demo.move_keys_into_tokens()
    demo.delegate_roles()
    passed = (
        demo.remove_root_token()
        and demo.onboard_customer()
        and demo.pay_through_gateway()
        and demo.approve_large_payment()
    )
    roots = network.wait_for_same_state([*network.members, OBSERVER])
    console.print_table("Summary", list(demo.facts.items()))
    if network.keep:
        console.print_command(f"export SOFTHSM2_CONF={os.environ['SOFTHSM2_CONF']}")
    return passed, demo.facts | {"state_roots": roots}


@dataclass
class CustodyDemo:
    """The steps of the demo, and the keys and accounts that they share."""

    console: DemoConsole
    network: LocalNetwork
    hsm: SoftHsm
    bank: BankServices
    other_bank: BankServices
    public_keys: dict[str, str] = field(default_factory=dict)
    accounts: dict[str, str] = field(default_factory=dict)
    """The account that each key signs for."""
    facts: Facts = field(default_factory=dict)

    # -- chapters --

    def move_keys_into_tokens(self) -> None:
        self.console.begin_chapter(
            "Create the bank's keys in SoftHSM",
            f"The validators already vote with keys in a token. {BANK} creates six account keys, "
            "which never leave their tokens.",
        )
        for name, token in TOKEN_BY_KEY.items():
            document = self.bank.run_json_command("keys", "new", self.get_uri(name))
            self.public_keys[name] = document["public_key"]
            self.console.print_line(f"{name:12} token {token:9} {document['public_key'][:16]}…")
        self.require("", "account", "replace-keys", "--key", self.public_keys["root"])
        for path in (self.network.folder / "wallets").glob(f"{BANK}.*"):
            path.unlink()
        self.accounts["root"] = self.bank.account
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
        (self.network.folder / "roles.toml").write_text(
            "".join(
                f'[[bank_role]]\nrole = "{role}"\nholder = "{holder}"\n'
                for role, holder in holders.items()
            )
        )
        self.require("root", "change", "roles.toml", "--yes")
        for services in (self.bank, self.other_bank):
            services.wait_for(BOOKS)
        for person in ("anna", "ben"):
            self.issue_access_token(person)
        approval = self.prepare("account", "set-signing-limits", "EUR", "10000", "50000")
        self.require("ben", "approval", "approve", approval, "--yes")
        self.connect_gateways()

    def remove_root_token(self) -> bool:
        self.console.begin_chapter("Remove the root token", "It goes into the bank's safe.")
        self.hsm.remove_token("root")
        self.console.print_injected_fault("removed the token `root`")
        exit_code, document = self.run("root", "account", "open")
        self.facts["root key"] = "offline" if "not present" in str(document) else "online"
        return self.console.check(
            exit_code != 0 and self.facts["root key"] == "offline", "the root key cannot sign"
        )

    def onboard_customer(self) -> bool:
        self.console.begin_chapter(
            "Open a customer's account",
            "One key opens the account, and another certifies its owner's name for payers.",
        )
        shop_key = LocalSigner.generate()
        opening = self.require("opener", "account", "open", "--key", shop_key.key.hex())
        shop = opening["opened"]
        credential = self.require("credentials", "account", "badge", shop, "Corner Shop")["badge"]
        payee_name = asyncio.run(self.pay_shop(shop, shop_key, credential))
        _, takeover = self.run(
            "opener",
            "account",
            "replace-keys",
            "--holder",
            shop,
            "--key",
            self.public_keys["opener"],
        )
        self.facts["customer"] = f"{payee_name}, paid"
        return self.console.check(
            payee_name == "Corner Shop", f"{self.other_bank.bank} verified the name, and paid"
        ) and self.console.check(
            takeover.get("reason") == "NOT_PERMITTED", "the opener cannot take the account over"
        )

    def pay_through_gateway(self) -> bool:
        self.console.begin_chapter(
            "Pay through the gateway",
            "The gateway signs alone, within the limits. Incoming payments reach the same account.",
        )
        for services in (self.bank, self.other_bank):
            services.start(HUB)
        for services in (self.bank, self.other_bank):
            services.wait_for(HUB)
        balance_before = self.fetch_settlement_balance()
        statuses = [
            self.submit_order(self.bank, self.other_bank, 1_200_00),
            self.submit_order(self.other_bank, self.bank, 700_00),
            self.submit_order(self.bank, self.other_bank, LARGE_MINOR),
        ]
        self.facts["gateway"] = ", ".join(statuses)
        return self.console.check(
            statuses == ["ACSC", "ACSC", "RJCT"]
            and self.fetch_settlement_balance() == balance_before - 500_00,
            "the small payments settled, and the gateway's key alone cannot pay the large one",
        )

    def approve_large_payment(self) -> bool:
        self.console.begin_chapter(
            "Approve a large payment", "Anna prepares it. It settles only when Ben signs too."
        )
        balance_before = self.fetch_settlement_balance()
        approval = self.prepare("pay", self.other_bank.account, f"{LARGE_MINOR // 100}", "EUR")
        own_exit_code, _ = self.run("anna", "approval", "approve", approval, "--yes")
        passed = self.console.check(
            own_exit_code != 0 and self.fetch_settlement_balance() == balance_before,
            "nothing has moved, and Anna cannot approve her own payment",
        )
        for listed in self.require("ben", "approval", "list", needs_key=False)["approvals"]:
            self.console.print_output(listed["title"])
        for _ in range(2):
            self.require("ben", "approval", "approve", approval, "--yes")
        paid_minor = balance_before - self.fetch_settlement_balance()
        self.facts["paid after approval"] = f"{format_money(paid_minor)} EUR"
        return passed and self.console.check(
            paid_minor == LARGE_MINOR, "Ben approved twice, and the payment settled once"
        )

    # -- commands --

    def get_uri(self, key: str) -> str:
        return self.hsm.uri(TOKEN_BY_KEY[key], key)

    def run(self, key: str, *words: str, needs_key: bool = True) -> tuple[int, dict[str, Any]]:
        """Run a command with one of the bank's keys, or with its first keystore if `key` is empty.

        Returns its exit status and JSON output. The printed line abbreviates the options.
        """
        shown = " ".join(word[:8] + "…" if len(word) >= 40 else word for word in words)
        self.console.print_command(f"tallystick {shown}" + f"   # {key}" * bool(key))
        options = ["--network", self.bank.network_file.name, "--as", BANK, "--json"]
        if key and needs_key:
            options += ["--keystore", self.get_uri(key), "--account", self.accounts[key]]
        if (token_file := self.network.folder / "tokens" / f"{key}.jwt").exists():
            options += ["--token-file", str(token_file)]
        result = subprocess.run(
            tallystick_command(*words, *options),
            cwd=self.network.folder,
            capture_output=True,
            text=True,
            check=False,
        )
        return result.returncode, json.loads(result.stdout or json.dumps({"log": result.stderr}))

    def require(self, key: str, *words: str, needs_key: bool = True) -> dict[str, Any]:
        """Like `run`, for a command that must succeed."""
        exit_code, document = self.run(key, *words, needs_key=needs_key)
        if exit_code:
            raise ScriptError(f"tallystick {' '.join(words)} failed: {document}")
        return document

    def prepare(self, *words: str) -> str:
        """Run a command as Anna that needs a second signature, and return the approval's id."""
        exit_code, document = self.run("anna", *words)
        if exit_code != EXIT_NOT_FINAL or "approval" not in document:
            raise ScriptError(f"tallystick {' '.join(words)} did not await approval: {document}")
        self.console.print_output(document["error"]["sentence"])
        return str(document["approval"])

    def open_staff_account(self, *keys: str) -> str:
        """Open an account with these keys. If there are several, two must sign."""
        options = [word for key in keys for word in ("--key", self.public_keys[key])]
        options += ["--threshold", "2", "--tier", "3"] if len(keys) > 1 else []
        account: str = self.require("root", "account", "open", *options)["opened"]
        self.accounts |= dict.fromkeys(keys, account)
        return account

    def issue_access_token(self, person: str) -> None:
        options = "--participant", BANK, "--scope", "submit", "--scope", "read:own"
        document = self.bank.run_json_command(
            "network", "token", str(self.network.folder), "--subject", person, *options
        )
        (self.network.folder / "tokens" / f"{person}.jwt").write_text(document["token"])

    # -- gateways and balances --

    def connect_gateways(self) -> None:
        """Point the bank's gateway at its token, and introduce the two gateways to each other."""
        config = self.bank.folder / "iso.toml"
        lines = config.read_text().splitlines(keepends=True)
        config.write_text(
            "".join(line for line in lines if not line.startswith(("keystore", "password")))
            + f'keystore = "{self.get_uri("gateway")}"\naccount = "{self.accounts["gateway"]}"\n'
        )
        asyncio.run(self.fund_and_list_banks())
        root_key = ["--root-key", self.get_uri("root")]
        for services, options in (self.bank, root_key), (self.other_bank, []):
            address = f"https://127.0.0.1:{services.port + 1}"
            services.run_json_command(
                "iso", "descriptor", "--config", "iso.toml", "--address", address, *options
            )
        for services, peer in (self.bank, self.other_bank), (self.other_bank, self.bank):
            descriptor = str(peer.folder / "hub-card.json")
            services.run_json_command("iso", "trust", descriptor, "--config", "iso.toml")
        self.console.print_success("the root key has signed the gateway's descriptor")

    async def fund_and_list_banks(self) -> None:
        """Fund both banks, and add each one's BIC to the other's payee directory."""
        accounts = {BANK: self.accounts["gateway"], self.other_bank.bank: self.other_bank.account}
        async with load_root_wallet(self.network, "central-bank") as issuer:
            for account in accounts.values():
                await issuer.issue(account, LIQUIDITY, "EUR", timeout_s=TIMEOUT_S)
        for services, peer in (self.bank, self.other_bank), (self.other_bank, self.bank):
            entry = {"name": peer.bank, "account": accounts[peer.bank], "bic": peer.bic}
            token = self.network.token(services.bank)
            async with Wallet(services.network_file, token=token) as wallet:
                async with asyncio.timeout(TIMEOUT_S):  # until its books know the role
                    while (await wallet.books.payees.add([entry])).wrong:
                        await asyncio.sleep(0.2)

    def submit_order(self, payer: BankServices, payee: BankServices, amount_minor: int) -> str:
        """Give a gateway one pacs.008, and return the payment's final status."""
        day = DayGenerator(amount_minor)
        customers = day.customers[payer.bic][0], day.customers[payee.bic][0]
        order = DemoPaymentOrder(
            day.payments(payer.bic, 1)[0].uetr, *customers, amount_minor, "Rent"
        )
        temporary_path = payer.messages / "in" / f".{amount_minor}.xml"
        temporary_path.write_text(day.file([order]), "utf-8")
        temporary_path.rename(temporary_path.with_name(f"{amount_minor}.xml"))

        def find_status() -> str:
            reports = (path.read_bytes() for path in (payer.messages / "out").glob("*.xml"))
            statuses = dict(pair for report in reports for pair in iter_final_statuses(report))
            return statuses.get(order.uetr, "")

        wait_until(find_status, f"no final status; see {payer.folder / 'hub.log'}", TIMEOUT_S)
        amount = format_money(amount_minor)
        self.console.print_line(f"{payer.bank} to {payee.bank} {amount:>11} EUR  {find_status()}")
        return find_status()

    async def pay_shop(self, shop: str, shop_key: LocalSigner, credential: str) -> str:
        """Pay a request of the new customer from the other bank, and return the verified name."""
        async with (
            Wallet(self.network.folder, shop_key, shop, token=self.network.token(BANK)) as payee,
            load_root_wallet(self.network, self.other_bank.bank) as payer,
        ):
            request = payee.request("12.50", "EUR", "order-1", badge=credential)
            verified = await payer.verify_request(str(request))
            if not await payer.pay_request(verified, timeout_s=TIMEOUT_S):
                raise ScriptError("the customer's payment request was not paid")
            return verified.name

    def fetch_settlement_balance(self) -> int:
        """Return the settlement account's proven balance in cents."""

        async def fetch_balance() -> int:
            async with Wallet(self.network.folder, token=self.network.token(BANK)) as wallet:
                return (await wallet.balance(self.accounts["gateway"], confirmed=True)).minor["EUR"]

        return asyncio.run(fetch_balance())
