"""The data subject request guide runs as written: a customer's data is exported and then erased."""

import json
import re
import subprocess
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from localnet.waiting import wait_until_async
from tallystick import receipt_from_bytes
from tallystick.deploy.bank.books_session import run_with_books
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.compliance.alerts import AlertSource, NewAlert, raise_alerts
from tallystick.services.compliance.cases.access_log_queries import verify_access_log_chain
from tallystick.services.database.read_snapshot import Books
from tallystick.testing import RunningNetwork
from tallystick.wallet.keys.signers import LocalSigner
from tests.e2e.commands import run_documented_command
from tests.networks import run_network

PAGE = Path(__file__).parents[3] / "docs/guides/data-subject-requests.md"
PERSONAL_DATA = "Mustermann", "mustermann", "DE89370400440532013000"


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with run_network(tmp_path_factory.mktemp("people") / "net", members=1) as running:
        running.start_books()
        yield running


@pytest.fixture(autouse=True)
def in_network_folder(net: RunningNetwork, monkeypatch: pytest.MonkeyPatch) -> None:
    """Change to the network directory."""
    monkeypatch.chdir(net.folder)


def find_files_with_personal_data(folder: Path) -> set[str]:
    """Return the files that contain the customer's personal data.

    A subprocess does the search, because closing a database file in this process would release
    SQLite's locks.
    """
    args = [arg for value in PERSONAL_DATA for arg in ("-e", value)]
    result = subprocess.run(
        ["grep", "-rlaF", *args, "."], cwd=folder, capture_output=True, text=True, check=False
    )
    assert result.returncode < 2, result.stderr
    return {Path(line).name for line in result.stdout.splitlines()}


def test_guide_commands_export_and_erase_personal_data(net: RunningNetwork) -> None:
    erika = net.open_account("bank-a", LocalSigner.generate()).hex()
    page = PAGE.read_text().replace("3fc2…", erika).replace("Max Muster", "Erika Mustermann")
    page = re.sub("--as (payees|account-opener)", "--as bank-a", page)  # no `bank setup` here
    lines = re.findall(r"^tallystick .*", page, re.MULTILINE)
    add, show, export, erase, hold, release_hold, certify = lines
    run_documented_command(add)
    assert erika in run_documented_command(show)
    run_documented_command(export)
    assert "DE89370400440532013000" in (net.folder / "erika.json").read_text()
    (net.folder / "erika.json").unlink()  # handed to the customer

    assert "5 years" in run_documented_command(f"{erase} --yes", 1)
    maintain = "tallystick personal-data maintain --config books/books.toml"
    assert "listed" in run_documented_command(f"{maintain} --dry-run")
    assert json.loads(run_documented_command(f"{maintain} --json"))["erased"] == 0
    config = net.folder / "books" / "books.toml"
    config.write_text(config.read_text() + "\nkeep_years = 0\n")
    run_documented_command(hold)
    assert "Amtsgericht" in run_documented_command(f"{erase} --yes", 1)
    assert "Amtsgericht" in run_documented_command(show)
    assert "Amtsgericht" in json.loads(run_documented_command(f"{export} --json"))["legal_hold"]
    assert not re.search("Amtsgericht|legal hold", (net.folder / "erika.json").read_text())
    (net.folder / "erika.json").unlink()
    run_documented_command(release_hold)
    assert find_files_with_personal_data(net.folder) == set()
    assert "--request contains the person's name" in run_documented_command(
        f"{erase} --yes --request 17/mustermann", 1
    )
    assert "payees" in run_documented_command(f"{erase} --yes --json")
    assert "no person matches" in run_documented_command(show, 1)
    assert find_files_with_personal_data(net.folder) == set()

    certificate = net.folder / "erased-2026-17.json"
    assert "settled" in run_documented_command(certify)
    digest = sha256(certificate.read_bytes()).hexdigest()
    show_receipt = f"tallystick receipt show {net.account('bank-a').hex()} {digest} --as bank-a --network . --out proof.json"
    run_documented_command(show_receipt)
    receipt = receipt_from_bytes((net.folder / "proof.json").read_bytes())
    assert decode(receipt.transaction).payload_root.hex() == digest
    assert "already" in run_documented_command(certify)


def test_open_case_blocks_erasure_and_is_not_exported(
    net: RunningNetwork,
) -> None:
    account, config = net.open_account("bank-a", LocalSigner.generate()), "books/books.toml"

    async def raise_alert(books: Books, _: object) -> None:
        bank = next(
            participant.id
            for participant in books.genesis.participants
            if participant.name == "bank-a"
        )
        alert = NewAlert(AlertSource.RULE, bank, "key", "Pass-through", 1, account)
        await books.database.write_durably(raise_alerts, [alert])

        async def is_alert_logged() -> bool:
            chain = await books.database.read(verify_access_log_chain, books.keys, bank)
            return chain.entries >= 2

        await wait_until_async(is_alert_logged, "the alert did not open a case")

    run_with_books(Path(config), raise_alert)
    assert "case 1 event 2: alert" in run_documented_command(
        f"tallystick cases access-log BANK-A --config {config}"
    )
    verify = f"tallystick cases verify-log bank-a --config {config}"
    head = run_documented_command(verify).split()[-1]
    assert "3 entries verified" in run_documented_command(f"{verify} --head {head}")
    assert "rewritten" in run_documented_command(f"{verify} --head 2:{'0' * 64}", 1)
    assert "unknown log" in run_documented_command(
        f"tallystick cases verify-log nobody --config {config}", 1
    )

    person_args = f"{account.hex()} --config {config}"
    run_documented_command(f"tallystick personal-data export {person_args} --output mule.json")
    assert not re.search("case|compliance|Pass-through", Path("mule.json").read_text())
    assert "is open" in run_documented_command(
        f"tallystick personal-data erase {person_args} --certificate mule --yes", 1
    )
    assert "export" in run_documented_command(
        f"tallystick cases access-log operator --config {config} --limit 1"
    )
