"""The commands that read customers, payments or hits, as an operator runs them."""

import shutil
from datetime import UTC, datetime
from secrets import randbelow, token_hex

from benches.bank_age.banks import Bank
from benches.bank_age.population import AGED, write_customers
from benches.ledger_age.usage import Usage
from localnet.hub_messages import Order
from tallystick.deploy.sandbox.founding import LIST_FILE
from tallystick.deploy.settings_edits import apply_edits

BOOKS_CONFIG = "--config=books/books.toml"
_GATEWAY_CONFIG = "--config=iso/iso.toml"
_FRAUD_CONFIG = "--config=fraud/fraud.toml"
_OFFICER = "--token-file=tokens/olga-berg.jwt"
IMPORTED_CUSTOMERS = 1_000
NEW_CUSTOMER = 9 * 10**9
"""The first number of the customers whom no random payment names."""


def list_lookups(bank: Bank, order: Order) -> dict[str, str]:
    """Return the arguments of the commands whose cost must not grow, by command."""
    person = f"{order.creditor.iban} {BOOKS_CONFIG}"
    return {
        "iso trace": f"{order.uetr} {_GATEWAY_CONFIG}",
        "iso prove": f"{order.uetr} --out=proof.json {_GATEWAY_CONFIG}",
        "iso resolve": _GATEWAY_CONFIG,
        "personal-data show": person,
        "personal-data export": f"{person} --output=person.json",
        "payees list": f"{order.debtor.iban} --as=payees",
        "account history": f"{bank.account} {_OFFICER}",
        "hits list": f"--all {_OFFICER}",
        "cases access-log": f"{AGED} {BOOKS_CONFIG}",
        "fraud status": _FRAUD_CONFIG,
        "fraud screening status": f"--bank={AGED} {_FRAUD_CONFIG}",
        "fraud screening payments": f"--bank={AGED} {_FRAUD_CONFIG}",
        "books migrate": BOOKS_CONFIG,
    }


def list_scans(bank: Bank) -> dict[str, str]:
    """The same for the commands that read the whole history, and whose memory must not grow."""
    today = f"{datetime.now(UTC):%F}"
    return {
        "iso report": f"--account={bank.account} --day={today} --kind=camt.052 {BOOKS_CONFIG}",
        "account statement": f"{today} {bank.account} --out=statement.csv {_OFFICER}",
        "personal-data repair": BOOKS_CONFIG,
        "personal-data maintain": f"--dry-run {BOOKS_CONFIG}",
        "personal-data purge": BOOKS_CONFIG,
        "cases verify-log": f"{AGED} {BOOKS_CONFIG}",
        "fraud replay": _FRAUD_CONFIG,
        "fraud rules backtest": f"fraud/monitoring-rules.toml {_FRAUD_CONFIG}",
        "books rebuild": BOOKS_CONFIG,
    }


def back_up(bank: Bank) -> Usage:
    shutil.rmtree(bank.party.folder.parent / "backups", ignore_errors=True)
    return bank.run("bank", "backup", "--to=../backups/data", "--keys-to=../backups/keys")


def restore(bank: Bank) -> Usage:
    """Restore the latest backup, with the keys in place. The services must have stopped."""
    backups = bank.party.folder.parent / "backups"
    (backup,) = (path for path in backups.glob("data/**/books-*") if path.is_dir())
    return bank.run("books", "restore", backup, BOOKS_CONFIG, "--yes")


def erase(bank: Bank, iban: str) -> Usage:
    """Erase a person as if their retention period had ended."""
    config = bank.layout.books_config.with_stem("without-retention")
    config.write_text(apply_edits(bank.layout.books_config.read_text(), {"keep_years": 0}))
    certificate = f"--certificate=erasure-{token_hex(4)}.json"
    return bank.run("personal-data", "erase", iban, certificate, f"--config={config}", "--yes")


def import_customers(bank: Bank) -> Usage:
    first = NEW_CUSTOMER + IMPORTED_CUSTOMERS * randbelow(100_000)
    numbers = range(first, first + IMPORTED_CUSTOMERS)
    file = write_customers(bank.party.folder / "new-customers.csv", numbers, bank.account)
    return bank.run("payees", "import", file, "--as=payees")


def import_list(bank: Bank) -> Usage:
    """Add a company to the sanctions list, so that every customer is screened again."""
    with (bank.party.folder / LIST_FILE).open("a") as file:
        file.write(f"NK-{token_hex(4)},Company,Quovyx Excavators,\n")
    source = "opensanctions", LIST_FILE, "--name=own"
    return bank.run("fraud", "screening", "import", *source, f"--bank={AGED}", _FRAUD_CONFIG)
