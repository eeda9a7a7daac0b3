"""`tallystick fraud screening`, as an operator uses it."""

import asyncio
import json
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from tallystick.cli.fraud import screening as fraud_screening
from tallystick.cli.fraud.commands import fraud_app
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.services.compliance.cases.blocked_amount_queries import BlockedAmount
from tallystick.services.database.read_snapshot import Books
from tallystick.services.fraud.config import load_config
from tallystick.services.personal_data.key_database import open_key_database
from tallystick.services.personal_data.tables import pair_with_key_database
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import open_database
from tests.books.ledgers import ALDER, FakeLedger
from tests.books.reviewers import REVIEWER_KEYS
from tests.unit.services.fraud.screening.screening_bank import ScreeningBank, screening_bank

HEADER = "id,schema,name,aliases,last_seen\n"
ROWS = [f"NK-{n},Vessel,Petrel {n},,2026-03-01\n" for n in range(30)]
LIST = HEADER + "NK-V,Person,Oskel Varnik,,2026-03-01\n" + "".join(ROWS)


@pytest.fixture
def screening(tmp_path, monkeypatch):
    """Return a function that runs a command, and returns its exit code and output."""
    ledger = FakeLedger()
    (tmp_path / "opened.json").write_text(json.dumps({"blocked": ledger.open(ALDER).account.hex()}))
    (tmp_path / "genesis.json").write_bytes(genesis_to_json(ledger.genesis))
    node = {"name": "node-0", "url": "https://127.0.0.1:1", "tls_key_hash": "00" * 32}
    network = {"name": "town", "genesis": "genesis.json", "endpoints": [node]}
    (tmp_path / "network.json").write_text(json.dumps(network))
    unused = "".join(
        f'{setting} = "none"\n' for setting in ("token", "tls_key", "tls_certificate", "jwks")
    )
    (tmp_path / "books.toml").write_text(f'network = "network.json"\n{unused}')
    (tmp_path / "fraud.toml").write_text('books = "books.toml"')
    monkeypatch.chdir(tmp_path)

    async def populate() -> None:
        database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
        async with screening_bank(database, ledger, tmp_path, has_log=False):
            await database.close()

    def run_command(*args: str, file: str = "", bank: object = ALDER) -> tuple[int, str]:
        (tmp_path / "eu.csv").write_text(file)
        options = () if bank is None else ("--bank", str(bank))
        result = CliRunner().invoke(
            fraud_app, ["screening", *args, *options], catch_exceptions=False
        )
        return result.exit_code, result.output

    asyncio.run(populate())
    return run_command


def test_bank_is_required_outside_its_folder(screening):
    code, output = screening("payments", bank=None)
    assert (code, "required outside" in output) == (2, True)


def test_only_complete_and_current_list_is_imported(screening):
    import_args = ("import", "opensanctions", "eu.csv", "--name", "EU")
    assert "no sanctions list" in screening("check", "Oskel Varnik")[1]
    assert "is not a bank of this network" in screening(*import_args, file=LIST, bank="other")[1]
    assert "version 1: 31 entries" in screening(*import_args, file=LIST)[1]
    assert "has not changed" in screening(*import_args, file=LIST)[1]
    for file, message in (
        (HEADER + "".join(ROWS) + "||||", "eu.csv, line 32: expected 5 columns, found 1"),
        (HEADER + ROWS[0], "has 1 entries, but the one in force has 31"),
        (HEADER + "".join(ROWS).replace("2026", "2025"), "dated 2025-03-01"),
    ):
        code, output = screening(*import_args, file=file)
        assert (code, message in output, "Nothing was imported" in output) == (1, True, True)
    code, output = screening("check", "Varnick,", "Oskel")
    assert (code, 'spelling: "varnick" / "varnik"' in output) == (3, True)
    assert "version 2" in screening(*import_args, "--force", file=HEADER + ROWS[0])[1]
    assert screening("check", "Oskel Varnik") == (0, "No match.\n")
    code, output = screening("status", "--history", "--json")
    status = json.loads(output)
    assert (code, len(status["lists"]), status["unnamed_accounts"]) == (1, 2, 1)
    assert screening("payments") == (0, "No amount is blocked by a hit.\n")
    assert "not screening" in status["problem"]
    assert status["unprotected"][0].startswith("Nothing stops a payment with a hit in")
    assert (screening("remove", "eu")[0], screening("remove", "eu")[0]) == (0, 1)
    assert "No list is in force" in screening("status")[1]


REVIEWERS = [f"{name}={key.hex()}" for name, key in REVIEWER_KEYS.items()]


def test_naming_reviewers_starts_and_pins_the_log(screening, tmp_path):
    def set_reviewers(*options):
        return json.loads(screening("set-reviewers", *REVIEWERS, *options, "--json")[1])

    screening("import", "opensanctions", "eu.csv", "--name", "eu", file=LIST)
    assert "fraud screening set-reviewers" in screening("status")[1]
    result, config = set_reviewers(), tmp_path / "fraud.toml"
    assert load_config(config).screening_log == {str(ALDER): result["pin"]}
    assert "Restart the fraud service" in result["warnings"][0]
    assert set_reviewers() == result | {"warnings": []}
    assert "set-reviewers" not in screening("status")[1]
    code, output = screening("remove", "eu")
    assert (code, "Have two reviewers run" in output) == (1, True)
    assert "removal_allowance = 5" in str(set_reviewers("--removal-allowance", "5")["warnings"])
    config.write_text(config.read_text().replace(result["pin"], "ab"))
    assert "Replace the lost screening log" in str(set_reviewers()["warnings"])


@pytest.mark.parametrize(
    "arguments",
    [
        REVIEWERS[:1],
        [REVIEWERS[0], REVIEWERS[0].replace("anna", "eve")],
        [REVIEWERS[0], REVIEWERS[1].replace("ben.okafor", "anna.keller")],
        [REVIEWERS[0], REVIEWERS[1][:-2]],
        [REVIEWERS[0], REVIEWERS[1].removeprefix("ben.okafor")],
    ],
    ids=["one reviewer", "one key", "one name", "short key", "no name"],
)
def test_reviewers_need_two_names_and_two_keys(screening, tmp_path, arguments):
    assert screening("set-reviewers", *arguments)[0] == 1
    assert not load_config(tmp_path / "fraud.toml").screening_log


def test_reviewers_of_a_bank_with_a_bank_toml_are_left_to_bank_setup(screening, tmp_path):
    (tmp_path / "bank.toml").touch()
    code, output = screening("set-reviewers", *REVIEWERS, "--config", "fraud/fraud.toml")
    assert (code, "tallystick bank setup" in output) == (1, True)


def test_status_does_not_count_accounts_that_setup_opened(screening, tmp_path):
    (tmp_path / "opened.json").rename(tmp_path / "compliance-accounts.json")
    assert json.loads(screening("status", "--json")[1])["unnamed_accounts"] == 0


def test_old_list_warns_on_import_and_in_status(screening):
    import_args = ("import", "opensanctions", "eu.csv", "--name", "eu")
    code, output = screening(*import_args, file=LIST.replace("2026", "2020"))
    assert (code, "days old" in output) == (0, True)
    assert "days old" in json.loads(screening("status", "--json")[1])["warnings"][0]
    assert "days old" not in screening(*import_args, file=LIST.replace("2026", "2999"))[1]


def test_check_command_accepts_details_and_document_numbers(screening):
    file = "id,schema,name,aliases,birth_date,identifiers\n1,Person,Oskel Varnik,,1961,A717288\n"
    screening("import", "opensanctions", "eu.csv", "--name", "eu", file=file)
    assert screening("check", "Oskel Varnik", "--birth-date", "1961-03-02")[0] == 3
    assert screening("check", "Oskel Varnik", "--birth-date", "1988-03-02")[0] == 0
    code, output = screening("check", "a 717288", "--json")
    assert (code, json.loads(output)["matches"][0]["listed_name"]) == (3, "Oskel Varnik")
    code, output = screening("check", "Oskel Varnik", "--country", "Atlantis")
    assert (code, "must be a country code" in output) == (1, True)


def test_evaluate_command_lists_missed_matches(screening):
    pairs = [f"Oskel {surname},OSKEL {surname},true\n" for surname in ("Aa", "Bb", "Cc", "Dd")]
    file = "".join(["name1,name2,is_match\n", *pairs, "Ted Quill,Edward Quill,true\n"])
    code, output = screening("evaluate", "eu.csv", file=file, bank=None)
    assert (code, "precision 1.000, recall 0.800" in output, "line 6" in output) == (0, True, True)


@pytest.mark.parametrize(("hit", "has_case"), [("ab", True), (None, False)])
def test_blocked_amount_without_hit_suggests_both_commands(screening, monkeypatch, hit, has_case):
    asset = SimpleNamespace(code="USD", exponent=2)
    restriction = SimpleNamespace(
        accounts=(bytes(20),), asset=asset, amount_minor=500, reference=bytes(32)
    )
    blocked = BlockedAmount(restriction, hit, "review", 500)
    monkeypatch.setattr(fraud_screening, "_run_for_bank", lambda *_: [blocked])
    _, output = screening("payments")
    assert ("in its case" in output) == has_case
    assert ("controls lift" in output and "controls seize" in output) != has_case


def test_customer_is_frozen_once_however_the_account_is_written(screening):
    options = "--reason", "Court order", "--json"
    accounts = "de89 3704 0044 0532 0130 00", "DE89370400440532013000", "BANKDEFF/1234567"
    first, second, other = (json.loads(screening("freeze", text, *options)[1]) for text in accounts)
    assert first == second != other
    assert first["in_force"]
    for text in ("Marta Quill", "DE88370400440532013000"):
        assert screening("freeze", text, *options)[0] == 1
    assert "needs a reason" in screening("freeze", accounts[1], "--reason", " ")[1]


def test_freeze_is_listed_under_the_holders_name(screening, tmp_path):
    iban, ledger = "DE89370400440532013000", FakeLedger()
    holder = ledger.open(ALDER)

    async def freeze_listed_customer():
        database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
        vault = Vault(open_key_database("sqlite:///people-keys.sqlite", tmp_path))
        await database.write_durably(pair_with_key_database, vault)
        bank = ScreeningBank(ledger, Books(database, ledger.genesis), vault)
        try:
            await bank.name(holder, "Marta Quill", iban)
            await asyncio.to_thread(screening, "freeze", iban, "--reason", "Court order")
            return await bank.read_alerts()
        finally:
            vault.close()
            await database.close()

    ((_, details),) = asyncio.run(freeze_listed_customer())
    assert details.screened_name == "Marta Quill"
