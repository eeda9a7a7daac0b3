"""The `tallystick` command. Each time includes the start of its process."""

from random import Random
from secrets import token_hex
from typing import Final

from benches.bank_age.population import build_listed_name
from benches.interfaces import cases
from benches.interfaces.site import AMOUNT, HISTORY_ASSET, PAID_ASSET, Site
from benches.interfaces.statements import count_csv_entries, count_workbook_entries
from benches.sandbox_runs import write_payment_file
from localnet.network import run_tallystick

COMMANDS: Final = cases.Interface("command")
RUNS: Final = 3
"""The large input of a command that handles one item."""
_EXIT_HIT: Final = 3
_ALICE: Final = "--as=alice"
_FRAUD: Final = "--bank=bank-a", "--config=fraud/fraud.toml"


@COMMANDS.add(cases.PAY, RUNS)
def pay(site: Site, size: int) -> int:
    with site.stopwatch:
        outcomes = [site.run("pay", site.payee, AMOUNT, PAID_ASSET, _ALICE) for _ in range(size)]
    return sum(outcome["paid"] for outcome in outcomes)


@COMMANDS.add(cases.PAY_TOGETHER)
def pay_file(site: Site, size: int) -> int:
    file = write_payment_file(site.folder, site.payee, size, PAID_ASSET)
    with site.stopwatch:
        site.run("pay", f"--file={file}", f"--batch={file.stem}", _ALICE)
    return file.with_suffix(".csv.results.csv").read_text().count(",settled,")


@COMMANDS.add(cases.PAY_REQUEST, RUNS)
def pay_requests(site: Site, size: int) -> int:
    requests = site.create_requests(size)
    with site.stopwatch:
        return sum(site.run("pay", request, "--yes", _ALICE)["paid"] for request in requests)


@COMMANDS.add(cases.BALANCE, RUNS)
def read_balance(site: Site, size: int) -> int:
    with site.stopwatch:
        return sum(PAID_ASSET in str(site.run("account", "balance", _ALICE)) for _ in range(size))


@COMMANDS.add(cases.VERIFY, RUNS)
def verify_receipt(site: Site, size: int) -> int:
    arguments = "receipt", "verify", str(site.receipt_file), f"--payee={site.payee}"
    with site.stopwatch:
        return sum(site.run(*arguments)["verified"] for _ in range(size))


@COMMANDS.add(cases.HISTORY)
def print_history(site: Site, size: int) -> int:
    """Print the table that people read, which costs more than JSON."""
    site.fill_history(size)
    options = f"--limit={size}", f"--asset={HISTORY_ASSET}", _ALICE
    with site.stopwatch:
        table = run_tallystick(site.folder, "account", "history", *options).stdout
    return sum(HISTORY_ASSET in line for line in table.splitlines())


@COMMANDS.add(cases.STATEMENT)
def save_csv(site: Site, size: int) -> int:
    return count_csv_entries(_save_statement(site, size, "statement.csv"))


@COMMANDS.add(cases.WORKBOOK)
def save_workbook(site: Site, size: int) -> int:
    return count_workbook_entries(_save_statement(site, size, "statement.xlsx"))


def _save_statement(site: Site, size: int, name: str) -> bytes:
    site.fill_history(size)
    (file := site.folder / name).unlink(missing_ok=True)
    options = f"--out={name}", f"--asset={HISTORY_ASSET}", _ALICE
    with site.stopwatch:
        site.run("account", "statement", site.year, *options)
    return file.read_bytes()


@COMMANDS.add(cases.CUSTOMER_IMPORT)
def import_customers(site: Site, size: int) -> int:
    file, _ = site.write_customers(size)
    with site.stopwatch:
        return int(site.run("payees", "import", str(file), "--as=payees")["added"])


@COMMANDS.add(cases.CUSTOMER_SEARCH, RUNS)
def find_customers(site: Site, size: int) -> int:
    ibans = site.import_customers(size)
    with site.stopwatch:
        return sum(iban in str(site.run("payees", "list", iban, "--as=payees")) for iban in ibans)


@COMMANDS.add(cases.LIST_IMPORT)
def import_list(site: Site, size: int) -> int:
    _write_list(site, size)
    with site.stopwatch:
        return _import_list(site)


@COMMANDS.add(cases.SCREENING)
def screen_name(site: Site, size: int) -> int:
    """Search the lists that are in force, which have at least `size` entries."""
    if (missing := size - len(site.listed_names)) > 0:
        _write_list(site, missing)
        _import_list(site)
    entry_id, name = list(site.listed_names.items())[size - 1]
    arguments = "fraud", "screening", "check", name, *_FRAUD
    with site.stopwatch:
        output = run_tallystick(site.folder, *arguments, exit_codes=[_EXIT_HIT]).stdout
    return size if entry_id in output else 0


def _write_list(site: Site, size: int) -> None:
    rng = Random()
    names = {f"NK-{token_hex(6)}": build_listed_name(rng) for _ in range(size)}
    rows = (f"{entry_id},Person,{name},\n" for entry_id, name in names.items())
    (site.folder / "list.csv").write_text("id,schema,name,aliases\n" + "".join(rows))
    site.listed_names |= names


def _import_list(site: Site) -> int:
    """Import the file as a new list. A replaced list keeps its entries until reviewers sign."""
    source = "opensanctions", "list.csv", f"--name=bench-{token_hex(4)}"
    return int(site.run("fraud", "screening", "import", *source, *_FRAUD)["entries"])
