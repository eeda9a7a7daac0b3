"""Sets up two banks with `bank setup` on one founded network, and changes them afterwards.

`alpha` has the validator, one root key and the asset. `beta` has an observer and two root keys.
Each test asks for the `Stage` that it needs. Sorted by stage, they all share one network.
"""

import asyncio
import json
import re
import shutil
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from enum import IntEnum, auto
from importlib.util import find_spec
from pathlib import Path
from unittest.mock import AsyncMock, Mock
from uuid import uuid4

import pytest
from typer.testing import CliRunner

from localnet.waiting import wait_until
from servers.collector import run_collector
from tallystick import LocalSigner, open_signer
from tallystick.__main__ import app
from tallystick.common.token_copies import read_unverified_claims
from tallystick.deploy.bank import ledger_plan, restored_observer, setup_run
from tallystick.deploy.bank.backup import check_last_backup
from tallystick.deploy.bank.checks import BankChecks
from tallystick.deploy.bank.role_keys import RoleKeys
from tallystick.deploy.credentials.tokens import load_issuer
from tallystick.deploy.founding import node_process
from tallystick.network.proofs.governance_records import APPOINTMENT, LIMIT_AUTHOR, ROLE
from tallystick.services.books.backup.sqlite_store import SqliteStore
from tallystick.services.compliance.restores.account_stops import AccountStop, report_lost_stop
from tallystick.services.compliance.screening.lists import list_versions
from tallystick.services.database.store.backup_status import read_backup_status
from tallystick.services.database.tables.screening import HITS
from tallystick.services.fraud.config import load_config as load_fraud
from tallystick.services.fraud.config import load_config as load_fraud_config
from tallystick.services.fraud.configured_data import query_books
from tallystick.services.fraud.monitoring.rule_file import parse_rules
from tallystick.services.fraud.screening.composition import open_screener
from tallystick.services.iso.config import load_config as load_gateway_config
from tallystick.services.iso.interbank.bank_file import read_bank_file
from tallystick.services.reserve.config import load_config as load_reserve_config
from tallystick.testing import free_base_port
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.required_level import describe_required_upgrade
from tests.books.postgres import server
from tests.e2e.deployment.bank_driver import LIST, Bank, run, unlock_root
from tests.e2e.deployment.ceremony import Ceremony
from tests.e2e.gateway.stepped_gateway import build_message
from tests.traces import HUB_SPAN_ID, TRACE_ID, TRACEPARENT, Collector, require_sdk

__all__ = ["server"]

NEW_ASSET = """
asset = [{ code = "CHF", issuer = "alpha", supply_cap = "1000000.00" }]
limit = [{ asset = "CHF", tier = 3, one_payment = "100.00", in_24_hours = "100.00" }]
"""
TRACE_PARENTS = {
    ("gateway", "POST /v1/iso20022"): {"hub"},
    ("gateway", "validate message"): {"POST /v1/iso20022"},
    ("gateway", "process payment"): {"validate message"},
    ("gateway", "send message"): {"process payment"},
    ("gateway", "receive message"): {"send message"},
    ("gateway", "submit payment"): {"process payment"},
    ("node", "POST /v1/transactions"): {"submit payment"},
    ("fraud", "assess payment"): {"validate message"},
    ("books", "index payment"): {"validate message", "receive message"},
    ("gateway", "deliver response"): {"validate message"},
    ("gateway", "deliver message"): {"receive message"},
}
"""The parents of each span of a payment, by service and name."""


def publish_directory(governor: Bank, *signing) -> None:
    """List each bank with what its file claims."""
    options = "--network", governor.folder, "--as", governor.name, "--new-list", "--yes"
    run("bank", "amend", "alpha", "beta", *options, *signing)


@contextmanager
def found_network(root: Path, collector: Collector) -> Iterator[tuple[Bank, Bank]]:
    (root / "password").write_text("secret")
    alpha, beta = Bank(root, "alpha"), Bank(root, "beta")
    for holder in ("root-1", "root-2"):
        beta.create_key(holder)
    ceremony = Ceremony(root)
    ceremony.key_options["beta"] = (*beta.unlock("root-1"), *beta.unlock("root-2"))
    terms = "--validator alpha --bank beta:alpha --observer beta --governor alpha"
    try:
        ceremony.countersign(("alpha", "beta"), *terms.split(), "--asset", "EUR")
        with pytest.MonkeyPatch.context() as patch:  # the nodes accept only alpha's traces
            for variable, value in (collector.variables | {"TALLYSTICK_TRACE_BANKS": "1"}).items():
                patch.setenv(variable, value)
            for name in ceremony.founders:
                ceremony.launch_in_new_process(name, 0)
        ceremony.finish("alpha", "beta")
        alpha.fill_in("BANKDEFF")
        beta.fill_in("BANKFRPP")
        yield alpha, beta
    finally:
        ceremony.stop_nodes()


class Stage(IntEnum):
    FOUNDED = auto()
    ALPHA_SET_UP = auto()
    BOTH_SET_UP = auto()
    CONNECTED = auto()
    """Both banks have applied a directory that lists them."""
    PAID = auto()
    """alpha's root key is offline, and `exchange_payments` has run."""
    CHANGED = auto()
    """alpha's root key is offline. Names, people, assets, limits and databases may have changed."""
    MOVED = auto()
    """alpha's gateway or beta's keys may be out of reach."""


class SharedNetwork(ExitStack):
    """Brings the banks to a stage, on a new network if they are already past it."""

    def __init__(self, folders: pytest.TempPathFactory) -> None:
        super().__init__()
        self.folders = folders
        self.stage: Stage | None = None

    def prepare(self, stage: Stage, leaves: Stage | None = None) -> tuple[Bank, Bank]:
        """Return the banks at `stage`, for a test that takes them to the stage `leaves`."""
        if self.stage is None or self.stage > stage:
            self.close()
            self.collector = Collector(*self.enter_context(run_collector()))
            root = self.folders.mktemp("banks")
            self.banks = self.enter_context(found_network(root, self.collector))
            self.stage = Stage.FOUNDED
        alpha, beta = self.banks
        steps = range(self.stage + 1, stage + 1)
        if Stage.ALPHA_SET_UP in steps:
            alpha.set_up()
        if Stage.BOTH_SET_UP in steps:
            beta.edit("# banks = [", "banks = [")
            beta.set_up("--password-file", beta.root / "password")
        if Stage.CONNECTED in steps:
            alpha.edit("# banks = [", "banks = [")
            publish_directory(alpha)
            alpha.set_up()
            beta.set_up()
        if Stage.PAID in steps:
            shutil.move(alpha.folder / "wallets", alpha.root / "vault")
            if stage is Stage.PAID:
                with exchange_payments(alpha, beta, self.collector):
                    pass
        self.stage = leaves or stage
        return self.banks


@pytest.fixture(scope="module")
def shared_network(tmp_path_factory) -> Iterator[SharedNetwork]:
    with SharedNetwork(tmp_path_factory) as network:
        yield network


@pytest.fixture
def network(shared_network, request) -> Iterator[SharedNetwork]:
    """The shared network, which is not used again after a failure."""
    failure_count = request.session.testsfailed
    yield shared_network
    if request.session.testsfailed > failure_count:
        shared_network.stage = None


@pytest.fixture
def banks(network) -> tuple[Bank, Bank]:
    """Two connected banks, for a test that undoes its changes."""
    return network.prepare(Stage.CONNECTED)


def test_all_problems_are_reported_with_their_lines_before_any_change(network) -> None:
    alpha, _ = network.prepare(Stage.FOUNDED)
    path = alpha.folder / "bank.toml"
    original = path.read_text()
    edits = {
        '# database = "postgresql://tallystick@db.example/books?sslrootcert=system"': (
            f'database = "postgresql://bank:hunter2@127.0.0.1:{free_base_port(1)}/books"'
        ),
        "# hsm = ": "hsm = ",
        "# banks = [": 'banks = ["betta", ',
        '"own.csv"': '"absent.csv"',
        '"EUR"': '"EURO"',
        "embargoes": "embargos",
    }
    for old, new in edits.items():
        alpha.edit(old, new)
    alpha.edit("/usr/lib/softhsm/libsofthsm2.so", str(alpha.root / "absent.so"))
    lines = path.read_text().splitlines()
    files = alpha.list_files()

    output = run("bank", "setup", path, "--yes", code=1).output

    for new in edits.values():
        number = next(index for index, line in enumerate(lines, 1) if new in line)
        assert f"bank.toml: line {number}: " in output
    assert "did you mean 'beta'" in output
    assert "hunter2" not in output
    assert alpha.list_files() == files
    path.write_text(original)


def test_new_bank_needs_a_time_zone(network) -> None:
    alpha, _ = network.prepare(Stage.FOUNDED)
    alpha.edit('time_zone = "UTC"', 'time_zone = ""')
    output = run("bank", "setup", alpha.folder, "--yes", code=1).output
    assert "time_zone: enter the zone" in output
    alpha.edit('time_zone = ""', 'time_zone = "UTC"')


def test_new_bank_needs_staff_who_can_pay(network) -> None:
    alpha, _ = network.prepare(Stage.FOUNDED)
    alpha.edit('"Ben" = ', '# "Ben" = ')
    assert "approvers: staff cannot pay" in alpha.fail_setup()
    alpha.edit('# "Ben" = ', '"Ben" = ')


def test_plan_changes_nothing_until_it_is_confirmed(network) -> None:
    alpha, _ = network.prepare(Stage.FOUNDED)
    files = alpha.list_files()
    plan = alpha.set_up("--dry-run")["plan"]
    assert "Open the issuer account." in plan
    assert "not confirmed" in run("bank", "setup", alpha.folder, code=1).output
    assert alpha.list_files() == files


def test_setup_resumes_after_an_interruption_at_every_step(network, monkeypatch) -> None:
    alpha, _ = network.prepare(Stage.FOUNDED, leaves=Stage.ALPHA_SET_UP)
    send, apply = Wallet.send, setup_run.SetupRun.apply_changes
    sent, applied = [], set()

    async def lose_response(wallet, transaction, **options):
        await send(wallet, transaction, **options)
        sent.append(transaction)
        raise OSError("interrupted")

    async def stop_after_new_change(setup, changes):
        for change in changes:
            await apply(setup, [change])
            if change.description not in applied:
                applied.add(change.description)
                raise OSError("interrupted")

    monkeypatch.setattr(Wallet, "send", lose_response)
    monkeypatch.setattr(setup_run.SetupRun, "apply_changes", stop_after_new_change)
    for _ in range(40):
        result = CliRunner().invoke(app, ["bank", "setup", str(alpha.folder), "--yes"])
        if "interrupted" not in result.output:
            break
    monkeypatch.undo()

    assert result.exit_code == 0, result.output
    with monkeypatch.context() as patch:
        patch.delattr(RoleKeys, "write_key_file")  # it imports eth-keyfile, which is slow
        report = alpha.set_up()
    assert report["plan"] == []
    opened = [transaction for transaction in sent if type(transaction).__name__ == "OpenAccount"]
    assert len(opened) == len(report["accounts"]) == 8
    settlement = alpha.read(
        "account", "show", "--account", report["accounts"]["settlement-account"]
    )
    assert (settlement["threshold"], len(settlement["keys"])) == (2, 3)
    assert not list(alpha.folder.glob("keys/temporary*"))
    assert not alpha.approval_file.exists()
    assert len(alpha.read_active_rules()) >= 5


def test_two_root_keys_sign_the_whole_plan_in_one_file(network) -> None:
    _, beta = network.prepare(Stage.ALPHA_SET_UP, leaves=Stage.BOTH_SET_UP)
    beta.edit("# banks = [", "banks = [")
    report = beta.set_up("--no-root-keys", code=3)
    assert report["missing_signatures"] == {"root": 2, "approvers": 0}
    assert not beta.public_file.exists()
    assert "nothing in" in beta.sign_offline(*beta.unlock("Dev"), code=2)
    shown = beta.sign_offline(*beta.unlock("root-1"))
    assert "up to 100,000.00 EUR per payment" in shown
    assert "BANKFRPP" in shown
    assert beta.set_up("--no-root-keys", code=3)["missing_signatures"]["root"] == 1
    assert "all required signatures" in beta.sign_offline(*beta.unlock("root-2"))

    report = beta.set_up("--no-root-keys")

    assert report["status"] == "complete"
    assert "issuer" not in report["accounts"]


def test_setup_ignores_an_altered_bank_file_and_applies_a_valid_one(network) -> None:
    alpha, beta = network.prepare(Stage.BOTH_SET_UP, leaves=Stage.CONNECTED)
    original = beta.public_file.read_text()
    beta.public_file.write_text(original.replace('"name": "beta"', '"name": "gamma"'))
    alpha.edit("# banks = [", "banks = [")
    report = alpha.set_up()
    assert "waits for the governor's directory" in str(report["warnings"])
    assert "BANKFRPP" not in str(report["plan"])

    address = json.loads(original)["gateway"]["url"]
    governor = "--network", alpha.folder, "--as", "alpha", "--yes"
    run("bank", "amend", "alpha", "--new-list", *governor)
    run("bank", "amend", "beta", "--bic", "BANKFRPP", "--gateway", address, *governor)
    report = alpha.set_up()
    assert any("beta cannot be paid" in warning for warning in report["warnings"])
    assert any("was altered" in warning for warning in report["warnings"])
    beta.public_file.write_text(original)
    assert "pay BANKFRPP" in str(alpha.set_up()["plan"])
    beta.public_file.unlink()
    beta.public_file.symlink_to(beta.root / "password")
    assert beta.set_up()["plan"][-1].startswith("Publish BANKFRPP")
    assert (beta.root / "password").read_text() == "secret"
    impostor = shutil.copy(beta.public_file, beta.root / "alpha.bank.json")
    refusal = run(
        "issue",
        impostor,
        "1",
        "EUR",
        "--id=impostor",
        "--network",
        alpha.folder,
        "--as",
        "issuer",
        code=2,
    )
    assert "is the file of beta" in refusal.output


def test_restored_folder_signs_a_file_that_outranks_the_published_one(network) -> None:
    _, beta = network.prepare(Stage.CONNECTED, leaves=Stage.CONNECTED)
    copy = beta.folder / "banks/beta.bank.json"
    signing = *beta.unlock("root-1"), "--keystore", beta.keystore("root-2")
    backup = {path: path.read_bytes() for path in (copy, beta.folder / "bank.toml")}
    beta.rename("Renamed")
    beta.set_up(*signing)
    lost = read_bank_file(copy)
    for path, content in backup.items():
        path.write_bytes(content)

    beta.set_up(*signing)

    restored = read_bank_file(copy)
    assert (restored.name, restored.made_ms > lost.made_ms) == ("beta", True)
    assert beta.set_up()["plan"] == []


def test_tokens_stay_revocable_after_the_state_file_is_lost(banks) -> None:
    alpha, _ = banks
    state_file = alpha.folder / "setup-state.json"
    token_ids = json.loads(state_file.read_text())["token_ids"]
    state_file.unlink()
    assert "setup-state.json was lost" in alpha.set_up()["warnings"][0]
    assert json.loads(state_file.read_text())["token_ids"] == token_ids


@pytest.fixture
def edited_bank(banks) -> Iterator[Bank]:
    """A bank whose settings and list are put back in force afterwards."""
    alpha, _ = banks
    files = {name: (alpha.folder / name).read_bytes() for name in ("bank.toml", "own.csv")}
    yield alpha
    for name, content in files.items():
        (alpha.folder / name).write_bytes(content)
    if "Not in force yet" in str(alpha.set_up(*alpha.unlock("Anna Meier"))["warnings"]):
        alpha.approve_screening_changes()
        assert "Not in force yet" not in str(alpha.set_up()["warnings"])


def test_setup_renews_expired_tokens_but_signs_no_foreign_claims(banks) -> None:
    alpha, beta = banks
    tokens = alpha.folder / "tokens"
    claims = {path: read_unverified_claims(path.read_text()) for path in tokens.glob("*.jwt")}
    for path, old in claims.items():
        path.write_text(load_issuer(tokens).sign_claims(old | {"exp": 1}))
    findings = [finding for _, finding in BankChecks(alpha.folder).check_files()]
    remedies = [finding.remedy for finding in findings if finding.subject == "expiry"]
    assert remedies == [f"tallystick bank setup {alpha.folder}"] * len(claims)
    visitor = Path(shutil.copy(tokens / "operator.jwt", tokens / "visitor.jwt"))

    alpha.set_up()

    for path, old in claims.items():
        new = read_unverified_claims(path.read_text())
        assert new["exp"] > time.time() + 360 * 86_400
        assert all(
            new.get(name) == old.get(name) for name in ("sub", "scope", "participant", "jti")
        )
    assert read_unverified_claims(visitor.read_text())["exp"] == 1
    books = tokens / "books.jwt"
    books.replace(visitor)
    books.write_text(load_issuer(beta.folder / "tokens").sign_claims(claims[books] | {"exp": 1}))
    assert alpha.set_up("--dry-run")["plan"] == []
    visitor.replace(books)


def test_bad_list_blocks_neither_other_lists_nor_a_removal(edited_bank) -> None:
    bank = edited_bank
    (bank.folder / "bad.csv").write_text("<html>403 Forbidden</html>")
    (bank.folder / "good.csv").write_text("id,schema,name,aliases\n1,Company,Quarnwick Metals,\n")
    bank.edit('own = "own.csv"', 'renamed = "bad.csv"\ngood = "good.csv"')
    bank.edit('"Ben" = ', '# "Ben" = ')
    output = bank.fail_setup(*bank.unlock("Anna Meier"))
    assert "lists.renamed: " in output
    assert "done: Revoke the tokens of ben." in output
    assert "warning: Your staff cannot pay" in output
    assert re.search("done: Make the approvers .*: Anna Meier. This removes the key", output)
    for name in ("Quarnwick Metals", "Drovenhal Shipping"):
        bank.screen("check", name, code=3)


def test_list_with_a_future_date_is_reported_and_then_replaced(edited_bank) -> None:
    bank, header = edited_bank, "id,schema,name,aliases,last_seen\n"
    (bank.folder / "own.csv").write_text(f"{header}1,Company,Tolvermere Trading,,2999-01-01\n")
    assert "dated 2999-01-01, which is in the future" in bank.fail_setup()
    (bank.folder / "own.csv").write_text(f"{header}2,Company,Zandovar Freight,,2025-01-01\n")
    (line,) = bank.set_up()["plan"]
    assert line.startswith("Import the list own. Entries: 1. No longer listed: 2. Beyond the")


def test_setup_restores_the_gateways_switches(banks) -> None:
    alpha, _ = banks
    path = alpha.folder / "iso/iso.toml"
    original = tomllib.loads(path.read_text())
    alpha.edit("hold_back_hits = true", "hold_back_hits = false", "iso/iso.toml")
    alpha.edit("safe_refunds = true", "hand_over = false", "iso/iso.toml")
    alpha.edit("directory = true", "", "iso/iso.toml")
    assert alpha.set_up(code=3)["status"] == "awaiting_confirmation"
    alpha.set_up("--hub-certified")
    assert tomllib.loads(path.read_text()) == original


def test_setup_refuses_a_network_below_level_10(banks, monkeypatch) -> None:
    alpha, _ = banks
    monkeypatch.setattr(Wallet, "level", AsyncMock(return_value=Mock(level=9)))
    files = alpha.list_files()
    assert describe_required_upgrade(9) in alpha.fail_setup()
    assert alpha.list_files() == files


def test_restore_does_not_lift_an_embargo_that_bank_toml_lacks(edited_bank) -> None:
    bank = edited_bank
    bank.edit("embargoes = []", 'embargoes = ["KP"]')
    bank.set_up()
    bank.screen("embargo", "CU", "KP")
    output = run("bank", "restore", bank.folder, "--yes", code=3).output
    assert re.search(r"settings \(required\): .*Lift the embargo on CU,", output)
    assert "done: Embargo" not in output
    assert "erasures: " in output


def test_set_up_names_a_lost_freeze_as_the_next_step(edited_bank) -> None:
    bank = edited_bank
    config = load_fraud(bank.folder / "fraud/fraud.toml")

    def write(work):
        async def run_work(books):
            (bank_id,) = {version.bank for version in await books.database.read(list_versions)}
            async with open_screener(config, books) as screener:
                await books.database.write(work, screener.vault, bank_id)

        query_books(config, run_work)

    write(lambda db, vault, owner: report_lost_stop(db, vault, AccountStop(bytes(16), owner, 1), 2))
    try:
        output = run("bank", "setup", bank.folder, "--yes", code=3).output
        assert 'First have officers decide "Freeze lost in a restore".' in output
        assert not re.search("Import the list|is set up|Nothing needs", output)
    finally:
        write(lambda db, *_: db.execute(HITS.delete().filter_by(id=bytes(16))))
    output = run("bank", "setup", bank.folder, "--yes").output
    assert "done: Import the list own" in output
    assert "is set up" in output


def test_plan_shows_what_it_undoes(edited_bank) -> None:
    bank = edited_bank
    bank.edit("embargoes = []", 'embargoes = ["CU", "KP"]')
    bank.set_up()
    bank.edit('["CU", "KP"]', '["KP", "DE"]')
    bank.edit('per_day = "1,000,000.00"', 'per_day = "2,000,000.00"')
    bank.edit('"Dev" = ', '# "Dev" = ')
    bank.add("reviewers", "Fay")
    output = run("bank", "setup", bank.folder, code=1).output  # it is not confirmed
    for text in (
        "Lift the embargo on CU,",
        "The embargo on DE, the country of your BIC",
        "This replaces 100,000.00 EUR per payment and 1,000,000.00 a day.",
        "This adds Fay. This removes reviewer dev",
    ):
        assert text in output


def test_templates_time_zone_and_customer_limit_reach_the_services(edited_bank) -> None:
    bank = edited_bank
    bank.edit('time_zone = "UTC"', 'time_zone = ""')
    bank.set_up()  # an existing bank keeps UTC
    ((_, warning),) = BankChecks(bank.folder).check_time_zone()
    assert "future-dated" in warning.message
    bank.edit('time_zone = ""', 'time_zone = "Europe/Berlin"')
    for line in ("[[customer_limit]]", "asset =", "per_payment =", "per_day ="):
        bank.edit(f"# {line}", line)
    bank.set_up()
    gateway = load_gateway_config(bank.folder / "iso/iso.toml")
    assert gateway.customer_limit[0].per_day == "25000"
    assert tomllib.loads(gateway.books.read_text())["time_zone"] == "Europe/Berlin"
    assert not list(BankChecks(bank.folder).check_time_zone())


def test_backup_keeps_another_banks_backups_and_records_a_failure(banks) -> None:
    alpha, beta = banks
    own, other = (Path(json.loads(bank.back_up().stdout)["folder"]) for bank in banks)
    for label in beta.root.glob("*/*/series.json"):  # release 0.4.0 wrote none
        label.unlink()
    alpha.back_up("--keep=1", keys="password", code=1)
    store = SqliteStore(alpha.folder / "books/books.sqlite")
    assert store.try_read(read_backup_status).has_failed
    assert "The last attempt failed" in next(check_last_backup(alpha.folder)).message
    assert own.exists()
    alpha.back_up("--keep=1")
    assert (own.exists(), other.exists()) == (False, True)
    assert not store.try_read(read_backup_status).has_failed
    assert "inside the other" in beta.back_up(keys="data/keys", code=1).output
    beta.back_up()


def test_backup_without_the_store_restores_only_the_keys(banks, monkeypatch) -> None:
    alpha, _ = banks
    full = {name: Path(path) for name, path in json.loads(alpha.back_up().stdout).items()}
    earlier = Path(json.loads(alpha.back_up("--no-store", "--keep=1").stdout)["books"])
    assert all(path.exists() for path in full.values())
    monkeypatch.setattr("tallystick.deploy.bank.backup.KEYS_AGE_MAX", timedelta(0))
    backup = Path(json.loads(alpha.back_up("--no-store", "--keep=1").stdout)["books"])
    assert [path.exists() for path in (full["books"], full["folder"], earlier)] == [1, 0, 0]
    assert [file.name for file in backup.iterdir()] == ["manifest.json"]
    assert "omits the books database" in next(check_last_backup(alpha.folder)).message
    monkeypatch.setattr("tallystick.deploy.bank.backup.AGE_MAX", timedelta(0))
    assert next(check_last_backup(alpha.folder)).remedy.endswith(" --no-store")
    key_files = list(alpha.folder.glob("books/people-keys.sqlite*"))
    assert key_files
    for file in key_files:
        file.unlink()
    restore = "books", "restore", backup, "--config", alpha.folder / "books/books.toml", "--yes"
    assert "--keys-only" in run(*restore, code=1).output
    assert not any(file.exists() for file in key_files)
    run(*restore, "--keys-only")
    run("personal-data", "repair", "--config", alpha.folder / "books/books.toml")
    assert (alpha.folder / "books/people-keys.sqlite").exists()


def send_traced_payment(alpha: Bank, beta: Bank, collector: Collector) -> None:
    """Pay with a hub's trace headers, fetch the response, and wait for the last spans."""
    (node,) = json.loads((alpha.folder / "network.json").read_text())["endpoints"]
    certificate = alpha.folder / "node/tls.crt"
    for bank, trace_id in (beta, "02" * 16), (alpha, "01" * 16):
        headers = {
            "Content-Type": "application/json",
            "traceparent": TRACEPARENT.replace(TRACE_ID, trace_id),
        }
        address, token = f"{node['url']}/v1/transactions", f"{bank.name}.jwt"
        assert b"BAD_REQUEST" in bank.call(address, certificate, token, b"{}", **headers)
    uetr = str(uuid4())
    headers = {"traceparent": TRACEPARENT, "tracestate": "hub=secret", "baggage": "key=secret"}
    alpha.call_gateway("/v1/iso20022", build_message(uetr).encode(), **headers)

    def is_answered_in_trace() -> bool:
        messages = json.loads(alpha.call_gateway("/v1/iso20022/outbox?kind=out"))["messages"]
        own = [item for item in messages if uetr in item["document"] and "ACSC" in item["document"]]
        assert all(TRACE_ID in item["traceparent"] for item in own)
        return bool(own)

    wait_until(is_answered_in_trace)
    for _, name in TRACE_PARENTS:
        collector.wait_for(name, 1 + (name == "index payment"), TRACE_ID)
    collector.wait_for("POST /v1/transactions", trace_id="01" * 16)


@contextmanager
def exchange_payments(alpha: Bank, beta: Bank, collector: Collector) -> Iterator[None]:
    """Fund alpha and pay beta through the gateways. alpha's services run until the block ends."""
    run(
        "issue",
        alpha.public_file,
        "5000.00",
        "EUR",
        "--id=funds",
        "--network",
        alpha.folder,
        "--as",
        "issuer",
    )
    message = alpha.root / "payment.xml"

    def is_settled() -> bool:
        arguments = "iso", "send", message, "--config", alpha.folder / "iso/iso.toml"
        response = CliRunner().invoke(app, list(map(str, arguments)))
        assert response.exit_code in (0, 3), response.output
        return "ACSC" in response.output

    sharing = {"TALLYSTICK_TRACE_BANKS": "1,2", "TALLYSTICK_TRACE_VALIDATORS": "alpha"}
    variables = collector.variables | sharing
    alpha.edit('deliver_to = "folder"', 'deliver_to = "https"', "iso/iso.toml")
    with alpha.running(**variables), ExitStack() as beta_services:
        beta_services.enter_context(beta.running(**variables))
        message.write_text(build_message(str(uuid4())))
        wait_until(is_settled)
        wait_until(lambda: bool(list(beta.folder.glob("iso/messages/received/*.xml"))))
        if find_spec("opentelemetry"):
            send_traced_payment(alpha, beta, collector)
        beta_services.close()  # which leaves this payment pending
        (alpha.root / "pending.xml").write_text(pending := build_message(str(uuid4())))
        assert b"PDNG" in alpha.call_gateway("/v1/iso20022", pending.encode())
        alpha.edit('deliver_to = "https"', 'deliver_to = "folder"', "iso/iso.toml")
        yield


def test_daily_work_needs_no_root_key(network) -> None:
    alpha, beta = network.prepare(Stage.CONNECTED, leaves=Stage.PAID)
    shutil.move(alpha.folder / "wallets", alpha.root / "vault")
    as_alpha = "--network", alpha.folder, "--as"
    run("account", "open", "--key", alpha.create_key("customer"), *as_alpha, "account-opener")
    (alpha.folder / "own.csv").write_text(f"{LIST}NK-2,Company,Quarnwick Minerals,\n")
    assert alpha.set_up()["plan"] == ["Import the list own. Entries: 2."]
    with exchange_payments(alpha, beta, network.collector):
        # Money that was paid to the root account by mistake needs the root key once.
        run(
            "issue",
            alpha.read("bank", "show", "alpha")["root_account"],
            "7",
            "EUR",
            "--id=mistake",
            *as_alpha,
            "issuer",
        )
        assert "root account holds 7.00 EUR" in alpha.set_up()["warnings"][0]
        run("pay", alpha.public_file, "7", "EUR", *as_alpha, "alpha", *unlock_root(alpha))

        token = (alpha.folder / "tokens/ben.jwt").read_text()
        (alpha.folder / "tokens/ben.jwt").unlink()  # it was handed to its owner
        assert alpha.request_status(token) == 200
        alpha.edit('"Ben" = ', '# "Ben" = ')
        alpha.set_up(code=3)
        wait_until(lambda: alpha.request_status(token) == 401)
    alpha.sign_offline(*alpha.unlock("Anna Meier"))
    account = alpha.set_up()["accounts"]["settlement-account"]
    with alpha.connect() as wallet:
        assert len(wallet.balance(account).keys) == 2


def test_hub_trace_continues_through_every_service_of_both_banks(network) -> None:
    require_sdk()
    network.prepare(Stage.PAID)
    collector = network.collector
    all_spans = collector.list_spans()
    spans = {span.id: span for span in all_spans if span.trace_id == TRACE_ID}
    names = {HUB_SPAN_ID: "hub"} | {span.id: span.name for span in spans.values()}
    parents: dict[tuple[str, str], set[str]] = {}
    for span in spans.values():
        key = span.service.removeprefix("tallystick-"), span.name
        parents.setdefault(key, set()).add(names.get(span.parent_id, ""))
    # A retry's parent may still have been open when the spans were read.
    assert {key: found - {""} for key, found in parents.items()} == TRACE_PARENTS
    assert {span.duration_ns for span in all_spans if span.name == "assess payment"} == {0}
    assert not any(span.trace_id == "02" * 16 for span in all_spans)
    attributes = {name for span in all_spans for name in span.attributes}
    assert attributes == {"tallystick.payment.id", "error.type"}
    assert b"secret" not in b"".join(collector.exports)


def test_pending_payment_settles_once_after_the_move_to_postgresql(network, server) -> None:
    alpha, beta = network.prepare(Stage.PAID, leaves=Stage.CHANGED)
    plan = alpha.set_up("--dry-run")["plan"]
    command = "bank", "move-database", alpha.folder, "--to", server.create_database()
    command += "--keys-to", server.other_server.create_database()
    # `-I` starts a new interpreter, which has imported no table that the command does not.
    subprocess.run([sys.executable, "-I", "-m", "tallystick", *command], check=True)
    assert alpha.set_up("--dry-run")["plan"] == plan
    received = beta.folder / "iso/messages/received"
    count = len(list(received.glob("*.xml")))
    with beta.running(), alpha.running():
        wait_until(lambda: len(list(received.glob("*.xml"))) > count)
        for name in ("payment.xml", "pending.xml"):
            message = (alpha.root / name).read_bytes()
            wait_until(lambda body=message: b"ACSC" in alpha.call_gateway("/v1/iso20022", body))
    assert len(list(received.glob("*.xml"))) == count + 1


@pytest.mark.parametrize("is_pruned", [True, pytest.param(False, marks=pytest.mark.long)])
def test_bank_with_an_observer_is_restored_without_its_removed_people(
    network, tmp_path, monkeypatch, is_pruned
) -> None:
    _, beta = network.prepare(Stage.CHANGED)
    backup = json.loads(beta.back_up().stdout)
    tokens = [(beta.folder / f"tokens/{name}.jwt").read_text() for name in ("ben", "dev", "payees")]
    for name in ("Ben", "Dev"):
        beta.edit(f'"{name}" = ', f'# "{name}" = ')
    beta.add("reviewers", "Fay")
    beta.set_up(*beta.unlock("Anna Meier"))
    beta.stop_node()
    shutil.move(beta.folder, tmp_path)

    shutil.copytree(backup["folder"], copy := tmp_path / "copy")
    assert "was restored from a backup" in run("bank", "run", copy, code=1).output
    (copy / "books/books.toml").write_text("bogus = 1\n")
    assert "bogus" in run("bank", "run", copy, code=1).output
    restore = "bank", "restore", beta.folder, "--from", Path(backup["books"]).parent, "--yes"
    for is_first in (True, False):
        output = run(*restore, code=3).output
        assert re.findall(r"(\S+): this person has been", output) == [
            "approvers.Ben",
            "reviewers.Dev",
        ]
        assert ("These were replaced: hub, " in output) == is_first
        assert ("lists.own" in output) == is_first
        (beta.folder / "own.csv").write_text(LIST)
    tokens.append((beta.folder / "tokens/payees.jwt").read_text())
    messages = []
    restored_observer.prepare_observer(beta.folder, messages.append, with_node=False)
    assert "omit --no-node" in messages[0]
    if is_pruned:
        monkeypatch.setattr(node_process, "needs_snapshot", AsyncMock(return_value=True))
        restored_observer.prepare_observer(beta.folder, print, with_node=True)
        assert (beta.folder / "node/data/ledger").exists()
    with beta.running("--node"):
        assert list(map(beta.request_status, tokens)) == [401, 401, 401, 200]

    rotation = run("network", "rotate-issuer", "--folder", beta.folder, "--grace-hours=0")
    assert "copy tokens/jwks.json into `keys`" in rotation.output
    report = beta.set_up("--reappoint", *beta.unlock("Anna Meier"))
    assert re.findall(r"This adds (\w+)", str(report["plan"])) == ["Ben", "Dev"]
    assert "issuer's key" not in str(report["plan"])


def test_approver_signs_changes_of_the_settlement_account(network) -> None:
    alpha, _ = network.prepare(Stage.CHANGED)
    alpha.edit('per_day = "1,000,000.00"', "per_day = 2,000,000")
    report = alpha.set_up(code=3)
    assert report["missing_signatures"] == {"root": 0, "approvers": 1}
    alpha.sign_offline(*alpha.unlock("Anna Meier"))
    account = alpha.set_up()["accounts"]["settlement-account"]
    with alpha.connect() as wallet:
        assert 2_000_000 in [limit.per_day for limit in wallet.signing_limits(account)]


def test_setup_lists_unlisted_books_again(network) -> None:
    alpha, _ = network.prepare(Stage.CHANGED)
    listed = (alpha.folder / "network.json").read_text()
    launch = "network", "launch", alpha.root / "exchange", "--folder", alpha.folder
    run(*launch, "--configure-only", "--no-books")
    assert alpha.set_up()["plan"] == ["List the books service in network.json."]
    assert (alpha.folder / "network.json").read_text() == listed


def test_offline_root_key_signs_a_new_reviewer_and_a_new_asset(network) -> None:
    alpha, beta = network.prepare(Stage.CHANGED)
    root_key = unlock_root(alpha)
    change = alpha.root / "asset.toml"
    change.write_text(NEW_ASSET)
    run("change", change, "--yes", "--network", alpha.folder, "--as", "alpha", *root_key)
    old_reviewer = alpha.set_up("--dry-run")["accounts"]["reviewer dev"]
    alpha.edit('"Dev" = ', '# "Dev" = ')
    alpha.add("reviewers", "Eve")
    alpha.edit("[approvers]", "[[asset]]\ncode = 'CHF'\nper_payment = 5\nper_day = 9\n[approvers]")
    alpha.edit("\nmay_wait", "\n# ours\nanswer_s = 9\nmay_wait", "iso/iso.toml")
    alpha.rename("Alpha Savings")

    report = alpha.set_up(code=3)
    assert report["missing_signatures"] == {"root": 1, "approvers": 1, "limit_author": 1}
    assert "two must release above 0.00 CHF for 7 more days" in str(report["plan"])
    alpha.set_up(*alpha.unlock("Carla Díaz"), code=3)
    alpha.sign_offline(*root_key)
    report = alpha.set_up(*alpha.unlock("Anna Meier"))
    findings = str(list(BankChecks(alpha.folder).check_ledger()))
    assert "two reviewers must release above 0.00 CHF, because one root key" in findings

    with alpha.connect() as wallet:
        reviewers = APPOINTMENT.decode(wallet.state_record("appointed/1").value).deciders
    assert report["accounts"]["reviewer eve"] in [account.hex() for account in reviewers]
    assert bytes.fromhex(old_reviewer) not in reviewers
    assert not (alpha.folder / "tokens/dev.jwt").exists()
    assert alpha.read_active_rules()
    assert any("No monitoring rule covers CHF" in warning for warning in report["warnings"])
    draft = (alpha.folder / "fraud/monitoring-rules-with-CHF.toml").read_bytes()
    assert len(parse_rules(draft, "draft", {}).rules) == 2 * len(alpha.read_active_rules())
    gateway_text = (alpha.folder / "iso/iso.toml").read_text()
    assert "# ours\nanswer_s = 9" in gateway_text
    assert tomllib.loads(gateway_text)["name"] == "Alpha Savings"
    assert json.loads(alpha.public_file.read_text())["name"] == "Alpha Savings"
    assert alpha.set_up()["plan"] == []
    update, endorsement, rules = beta.set_up(*beta.unlock("Carla Díaz"))["plan"]
    assert "the limit author" in endorsement
    assert update.startswith("Apply the directory")
    assert "payments in CHF" in rules


def test_conflicting_edit_stops_setup_before_signing(network) -> None:
    alpha, _ = network.prepare(Stage.CHANGED)
    alpha.edit('"BANKDEFF"', '"BANKDEFF500"', "iso/iso.toml")
    alpha.edit('"BANKDEFF"', '"BANKDEMM"')
    assert "iso/iso.toml, bic: you have edited" in alpha.set_up(code=1)["error"]["sentence"]
    assert not alpha.approval_file.exists()
    alpha.edit('"BANKDEFF500"', '"BANKDEFF"', "iso/iso.toml")
    alpha.edit('"BANKDEMM"', '"BANKDEFF"')


def test_newer_bank_file_stays_in_force_until_the_bank_is_removed(network) -> None:
    alpha, beta = network.prepare(Stage.CHANGED)
    older_file = alpha.public_file.read_bytes()
    alpha.rename("Alpha Trust")
    alpha.set_up(*unlock_root(alpha))
    newer_file = alpha.public_file.read_bytes()
    (update,) = beta.set_up()["plan"]
    assert update.endswith("and pay BANKDEFF.")
    alpha.public_file.write_bytes(older_file)
    assert beta.set_up()["plan"] == []
    beta.edit('banks = ["alpha"]', 'banks = ["beta"]')
    update, settings = beta.set_up()["plan"]
    assert update.endswith("and pay no bank.")
    assert settings == "Change banks in iso/iso.toml."
    alpha.public_file.write_bytes(newer_file)
    beta.edit('banks = ["beta"]', 'banks = ["alpha"]')
    beta.set_up()


def test_file_cannot_claim_a_branch_of_another_banks_bic(network, monkeypatch) -> None:
    alpha, beta = network.prepare(Stage.CHANGED)
    password = "--password-file", beta.root / "password"
    beta.edit('"BANKFRPP"', '"BANKDEFF500"')
    assert "differs from bank.toml in: bic" in str(beta.set_up(*password)["warnings"])
    with monkeypatch.context() as patch:  # a dry run must not publish rules
        patch.setattr("tallystick.deploy.bank.monitoring_setup.synchronize_directories", None)
        assert alpha.set_up("--dry-run")["plan"] == []
    beta.edit('"BANKDEFF500"', '"BANKFRPP"')
    beta.set_up(*password)
    alpha.set_up()


def test_bank_adds_a_payer(network) -> None:
    _, beta = network.prepare(Stage.CHANGED, leaves=Stage.MOVED)
    beta.edit('# payers = ["Tara Novak"]', 'payers = "Tara"')
    beta.add("treasurers", "Tara")
    report = beta.set_up(*beta.unlock("Anna Meier"))
    assert "Let only these pay alone: the gateway, Tara." in report["plan"]
    with beta.connect() as wallet:
        assert len(wallet.limit_signers(report["accounts"]["settlement-account"])) == 2
    assert beta.set_up()["plan"] == []


def test_bank_rotates_its_issuer_and_moves_behind_nat_with_offline_root_keys(
    network, monkeypatch
) -> None:
    alpha, beta = network.prepare(Stage.MOVED)
    beta.stop_node()  # or it would dial the new address
    rotation = run("network", "rotate-issuer", "--folder", alpha.folder, "--json")
    assert {"gateway", "fraud", "hub", "anna-meier"} < set(json.loads(rotation.stdout)["tokens"])
    assert alpha.set_up()["plan"] == []

    move = "network", "move", "--folder", alpha.folder, "--host", "192.0.2.10", "--yes"
    assert "1 of the root keys to sign" in run(*move, "--timeout=0", code=3).output
    assert "192.0.2.10" not in alpha.public_file.read_text()
    sign = lambda _: alpha.sign_offline(*unlock_root(alpha))  # noqa: E731
    monkeypatch.setattr("tallystick.deploy.site.move.time", Mock(monotonic=lambda: 0, sleep=sign))
    run(*move)
    assert "https://192.0.2.10:" in json.loads(alpha.public_file.read_text())["gateway"]["url"]
    assert load_gateway_config(alpha.folder / "iso/iso.toml").listen.startswith("0.0.0.0:")
    (node,) = json.loads((alpha.folder / "network.json").read_text())["endpoints"]
    assert node["public_url"] == node["url"].replace("127.0.0.1", "192.0.2.10") != node["url"]


def test_setup_gives_no_role_back_to_a_removed_key(network) -> None:
    _, beta = network.prepare(Stage.MOVED)
    before, path = beta.set_up("--dry-run")["accounts"], beta.folder / "fraud/attester.json"
    root = "--password-file", beta.root / "password"
    files = [beta.folder / "iso/gateway.json", *beta.folder.glob("keys/*.json"), path]
    originals = {file: file.read_bytes() for file in files}
    for file in files:  # to set-up, a removed key is one that its account lacks
        keystore = LocalSigner.generate().to_keystore(
            file.with_suffix(".password").read_text(), True
        )
        file.write_text(json.dumps(keystore))
    output = beta.fail_setup(*root)
    assert all(f"{file} away" in " ".join(output.split()) for file in files), output
    for file, content in originals.items():
        file.write_bytes(content)

    old_files = {file: file.read_bytes() for file in path.parent.glob("attester.*")}
    path.unlink()
    beta.set_up("--no-root-keys", code=3)  # the new key waits for its role
    assert beta.set_up(*root)["accounts"]["attester"] != before["attester"]
    new_files = {file: file.read_bytes() for file in old_files}
    for file, content in old_files.items():
        file.write_bytes(content)
    assert "attester key: is not a key of the role's account" in beta.fail_setup(*root)
    for file, content in new_files.items():
        file.write_bytes(content)


def test_keys_move_to_an_hsm_with_one_line(network, hsm) -> None:
    _, beta = network.prepare(Stage.MOVED)
    before = beta.set_up("--dry-run")["accounts"]
    uri = hsm.uri("bank", "KEY").replace(";object=KEY", "")
    beta.edit("# hsm = ", f'hsm = "{uri}"  # ')
    beta.set_up("--no-root-keys", *beta.unlock("Ben"), code=3)
    with beta.connect() as wallet:  # the old key works until the whole move is signed
        old_key = LocalSigner.from_keystore(
            beta.folder / "iso/gateway.json", (beta.folder / "iso/gateway.password").read_text()
        )
        assert old_key.key in wallet.balance(before["settlement-account"]).keys
    report = beta.set_up("--password-file", beta.root / "password")
    assert hsm.pin_file("bank").read_text().strip() not in json.dumps(report)
    assert report["accounts"]["settlement-account"] == before["settlement-account"]
    assert report["accounts"]["attester"] != before["attester"]
    gateway = load_gateway_config(beta.folder / "iso/iso.toml")
    assert gateway.password is None
    with beta.connect() as wallet:
        assert open_signer(gateway.keystore).key in wallet.balance(gateway.account).keys
        assert wallet.signing_limits(gateway.account)
        assert open_signer(gateway.keystore).key in wallet.limit_signers(gateway.account)
    opener = "--network", beta.folder, "--as", "account-opener"
    run("account", "open", "--key", beta.create_key("customer"), *opener)
    assert beta.set_up()["plan"] == []


def test_reserve_keeps_its_account_when_its_key_moves_to_an_hsm(network, hsm) -> None:
    alpha, _ = network.prepare(Stage.MOVED)
    guide = (Path(__file__).parents[3] / "docs/guides/rtgs-funding.md").read_text("utf-8")
    table = re.search(r"\n(\[reserve\]\n.*?)```", guide, re.DOTALL)[1]
    bic = json.loads(alpha.public_file.read_text())["bic"]
    alpha.edit("[lists]", f"{table.replace('CBNKDEFF', bic[:8])}[lists]")
    assert "reserve.accounts.bank-a: is not a bank" in alpha.fail_setup()
    alpha.edit("bank-a = ", "beta = ")
    alpha.add("approvers", "Eva")  # Ben has left
    alpha.set_up(*unlock_root(alpha), code=3)  # the bank's file gains the withdrawal BIC
    account = alpha.set_up("--no-root-keys", *alpha.unlock("Anna Meier"))["accounts"]["issuer"]
    uri = hsm.uri("bank", "KEY").replace(";object=KEY", "")
    alpha.edit("# hsm = ", f'issuer_hsm = "{uri}"  # ')
    alpha.set_up(*unlock_root(alpha))
    config = load_reserve_config(alpha.folder / "reserve/reserve.toml")
    assert (config.account, config.password) == (account, None)
    with alpha.connect() as wallet:
        assert wallet.balance(account).keys == (open_signer(config.keystore).key,)
    assert alpha.set_up()["plan"] == []

    alpha.edit(table.replace("CBNKDEFF", bic[:8]).replace("bank-a = ", "beta = "), "")
    assert "reserve.toml.retired" in alpha.fail_setup("--dry-run")
    (alpha.folder / "reserve/reserve.toml").rename(alpha.folder / "reserve/reserve.toml.retired")
    assert alpha.set_up(*unlock_root(alpha))["accounts"]["issuer"] == account


def test_bank_from_before_four_eyes_gets_it_with_the_root_keys_and_one_approver(network) -> None:
    _, beta = network.prepare(Stage.FOUNDED, leaves=Stage.MOVED)
    with pytest.MonkeyPatch.context() as patch:  # what release 0.6.0 omitted without `four_eyes`
        patch.setattr(ledger_plan._Planner, "_plan_payers", Mock(return_value=()))
        patch.setattr(ledger_plan._Planner, "_plan_limit_author", AsyncMock())
        patch.setattr(setup_run, "plan_signed_screening", AsyncMock(return_value=[]))
        accounts = beta.set_up("--password-file", beta.root / "password")["accounts"]
    plan = beta.set_up("--dry-run")["plan"]
    for text in ("alone: the gateway.", "the limit author", "two reviewers' signatures"):
        assert text in str(plan)

    async def collect_signatures(*people: str) -> str:
        signers = [LocalSigner.from_keystore(beta.keystore(name), "secret") for name in people]
        async with setup_run.open_setup(beta.folder, None, print) as setup:
            await setup.plan()
            return await setup.collect_signatures(setup_run.Signing(signers, False))

    assert asyncio.run(collect_signatures()) == "2 of the root keys and 1 of the approvers"
    assert asyncio.run(collect_signatures("root-1", "root-2")) == "1 of the approvers"
    beta.sign_offline(*beta.unlock("Ben"))
    assert asyncio.run(collect_signatures()) == ""
    assert beta.set_up("--dry-run")["plan"] == plan  # nothing has been sent

    assert beta.set_up("--no-root-keys")["status"] == "complete"

    with beta.connect() as wallet:
        assert len(wallet.limit_signers(accounts["settlement-account"])) == 1
        author = ROLE.decode(wallet.state_record(f"bank-role/2/{LIMIT_AUTHOR}").value)
    assert author.holder.hex() == accounts["reviewer carla-díaz"]
    assert load_fraud_config(beta.folder / "fraud/fraud.toml").screening_log
    assert beta.set_up()["plan"] == []
