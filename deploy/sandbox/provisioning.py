"""Creates a sandbox's network, banks, staff and ledger accounts, as their operators would."""

import json
import secrets
from collections.abc import Callable
from typing import Final

from tallystick.common.atomic_files import create_private_file
from tallystick.deploy.bank.layout import SETTINGS_FILE, locate_profile
from tallystick.deploy.bank.settings import to_login
from tallystick.deploy.local_network.network_init import TOKEN_DAYS
from tallystick.deploy.sandbox import founding, trigger_values
from tallystick.deploy.sandbox.founding import RunCommands
from tallystick.deploy.sandbox.layout import CENTRAL_BANK, PARTIES, STAFF, Sandbox, SandboxBank

BANK_BALANCE: Final = "1000000.00"
CUSTOMER_BALANCE: Final = "5000.00"
_UNATTENDED_LIMITS: Final = dict.fromkeys(
    ("per_payment", "per_day", "reporting_threshold"), "5,000,000.00"
)
"""Nobody approves or reviews the other bank's payments."""


def create_network(sandbox: Sandbox, run: RunCommands, start_nodes: Callable[[], object]) -> None:
    """Found the network, in which each party runs a validator, and set up both banks."""
    charter = ["--name=Sandbox", f"--governor={CENTRAL_BANK}"]
    charter += [f"--validator={name}" for name in PARTIES]
    charter += [f"--asset={code}" for code in founding.ASSETS]
    founders = {
        name: founding.build_describe_options(name, sandbox.get_first_port(name))
        for name in PARTIES
    }
    founding.found_network(charter, founders, run, run, start_nodes)
    _write_settings(sandbox, sandbox.own, sandbox.other)
    _write_settings(sandbox, sandbox.other, sandbox.own)
    unlist_books = ["network", "launch", "../exchange", "--folder=.", "--configure-only"]
    setup = {bank.name: ["bank", "setup", "--yes"] for bank in (sandbox.own, sandbox.other)}
    run(setup | {CENTRAL_BANK: [*unlist_books, "--no-books"]})


def _write_settings(sandbox: Sandbox, bank: SandboxBank, counterparty: SandboxBank) -> None:
    keys = {person: _create_key(bank, to_login(person)) for person in STAFF}
    limited_ibans = trigger_values.LIMITED_IBANS if bank == sandbox.own else {}
    values = founding.build_bank_settings(bank.name, bank.bic, bank.first_port, keys, limited_ibans)
    values |= {"banks": [counterparty.name], "deliver_to": "https", "instant": True}
    listed_names = [trigger_values.LISTED_NAME, trigger_values.LISTED_IN_SAMPLE_CASE]
    if bank == sandbox.other:
        values["asset"] = [table | _UNATTENDED_LIMITS for table in values["asset"]]
        listed_names = [trigger_values.LISTED_BY_OTHER_BANK]
    founding.write_sanctions_list(bank.folder, listed_names)
    (bank.folder / SETTINGS_FILE).write_text(founding.format_toml(values))


def _create_key(bank: SandboxBank, login: str) -> str:
    """Write a key where `--as` finds it, and return its public key."""
    password, keystore = secrets.token_urlsafe(18), bank.locate_wallet_file(login, "keystore.json")
    create_private_file(bank.locate_wallet_file(login, "password"), password.encode())
    return founding.create_keystore(keystore, password).key.hex()


def fund_accounts(sandbox: Sandbox, run: RunCommands) -> None:
    """Fund the running banks, and give each a customer with a ledger account.

    The user's bank gets no USD, so that its payments in USD are queued.
    """
    own, other = sandbox.own, sandbox.other

    def issue(payee: str, amount: str, asset: str) -> None:
        run({CENTRAL_BANK: ("issue", payee, amount, asset, "--as", CENTRAL_BANK)})

    customers = {
        "Alice Weber": _open_account(own, "alice", run),
        "Bob Martin": _open_account(other, "bob", run),
    }
    for bank, asset in (own, "EUR"), (other, "EUR"), (other, "USD"):
        issue(f"../exchange/{bank.name}.bank.json", BANK_BALANCE, asset)
    for name, account in customers.items():
        for asset in founding.ASSETS:
            issue(account, CUSTOMER_BALANCE, asset)
        run({bank.name: ("payees", "add", name, account, "--as=payees") for bank in (own, other)})


def _open_account(bank: SandboxBank, login: str, run: RunCommands) -> str:
    options = "--key", _create_key(bank, login), "--tier=1", "--as=account-opener", "--json"
    account: str = json.loads(run({bank.name: ("account", "open", *options)})[0])["opened"]
    holder = f"--subject={login}", f"--participant={bank.name}", f"--account={account}"
    grant = "--scope=submit", "--scope=read:accounts", f"--days={TOKEN_DAYS}"
    (token,) = run({bank.name: ("network", "token", ".", *holder, *grant)})
    create_private_file(bank.locate_token(login), token.strip().encode())
    bank.locate_wallet_file(login, "account").write_text(account)
    locate_profile(bank.folder, login).write_text(json.dumps({"account": account}))
    return account
