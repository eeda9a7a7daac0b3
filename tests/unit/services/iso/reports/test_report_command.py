"""Tests the `tallystick iso report` command line."""

import asyncio
import json
from pathlib import Path

import pytest
from lxml import etree
from typer.testing import CliRunner

from tallystick.__main__ import app
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.services.database.time_zones import load_time_zone
from tallystick.services.sql.connections import open_database
from tests.books.ledgers import ALDER, load_books
from tests.books.statement_scenario import build_statement_scenario, get_open_day, list_closed_days

ZONE = load_time_zone("Europe/Zurich")


@pytest.fixture(scope="module")
def config(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The books.toml of a populated books database."""
    folder = tmp_path_factory.mktemp("books")
    (folder / "genesis.json").write_bytes(
        genesis_to_json(build_statement_scenario().fake_ledger.genesis)
    )
    node = {"name": "node-0", "url": "https://127.0.0.1:1", "tls_key_hash": "00" * 32}
    network = {"name": "town", "genesis": "genesis.json", "endpoints": [node]}
    (folder / "network.json").write_text(json.dumps(network))
    files = ("token", "tls_key", "tls_certificate", "jwks")
    lines = ['network = "network.json"', 'time_zone = "Europe/Zurich"']
    lines += [f'{setting} = "none"' for setting in files]
    (folder / "books.toml").write_text("\n".join(lines))

    async def populate() -> None:
        database = open_database(f"sqlite:///{folder / 'books.sqlite'}")
        await load_books(database, build_statement_scenario().fake_ledger)
        await database.close()

    asyncio.run(populate())
    return folder / "books.toml"


def run_report(config: Path, *args: str) -> tuple[int, str]:
    result = CliRunner().invoke(app, ["iso", "report", "--config", str(config), *args])
    return result.exit_code, result.output


def test_statement_writes_one_file_per_currency(config: Path, tmp_path: Path) -> None:
    day, folder = str(list_closed_days(ZONE)[2]), tmp_path / "statements"
    account = build_statement_scenario().alice.account.hex()
    for account_arg in (account, f"{ALDER}-1"):
        args = (
            "--account",
            account_arg,
            "--day",
            day,
            "--folder",
            str(folder),
            "--bic",
            "BANKDEFF",
        )
        code, output = run_report(config, *args, "--json")
        assert code == 0
        files = [Path(path) for path in json.loads(output)["files"]]
        assert sorted(files) == sorted(folder.iterdir())
        roots = [etree.parse(file).getroot() for file in files]
        assert [root.findtext(".//{*}Acct/{*}Ccy") for root in roots] == ["EUR", "JPY", "USD"]
        assert {root.findtext(".//{*}Svcr//{*}BICFI") for root in roots} == {"BANKDEFF"}
        assert {root.findtext(".//{*}Acct/{*}Prxy/{*}Id") for root in roots} == {account}


@pytest.mark.parametrize(
    ("words", "code", "sentence"),
    [
        (("--day", "23.12.2026"), 2, "23.12.2026 is not a date such as 2026-12-23"),
        (("--kind", "camt.060"), 2, "camt.060 is not one of camt.052, camt.053, camt.054"),
        (("--bic", "bankde"), 2, "bankde is not a BIC"),
        (("--account", "12"), 1, "'12' is not an account (40 hex digits)"),
        (("--account", "ab" * 20), 1, f"Account {'ab' * 20} was not found"),
        (
            ("--day", str(get_open_day(ZONE))),
            1,
            "not ended yet in the books service. Request a camt.052",
        ),
        (
            ("--config", "nowhere.toml"),
            1,
            "nowhere.toml: cannot be read: No such file or directory",
        ),
    ],
)
def test_invalid_option_gives_clear_error(
    config: Path, tmp_path: Path, words: tuple[str, ...], code: int, sentence: str
) -> None:
    base_args = ("--account", f"{ALDER}-1", "--day", str(list_closed_days(ZONE)[2]))
    exit_code, output = run_report(config, *base_args, "--folder", str(tmp_path), *words)
    assert (exit_code, sentence in " ".join(output.replace("│", " ").split())) == (code, True), (
        output
    )
    assert list(tmp_path.iterdir()) == []
