"""Tests the `tallystick iso report` command line."""

import asyncio
import json
from pathlib import Path

import pytest
import typer
from lxml import etree
from typer.testing import CliRunner

from tallystick.cli import report_account
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.services.books.database import open_database
from tallystick.services.books.time_zones import zone_of
from tests.books.ledgers import ALDER, filled_books
from tests.books.lively import closed_days, lively, open_day

ZONE = zone_of("Europe/Zurich")

app = typer.Typer()
app.command()(report_account)


@pytest.fixture(scope="module")
def config(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The books.toml of a populated books database."""
    folder = tmp_path_factory.mktemp("books")
    (folder / "genesis.json").write_bytes(genesis_to_json(lively().town.genesis))
    node = {"name": "node-0", "url": "https://127.0.0.1:1", "tls_key_hash": "00" * 32}
    network = {"name": "town", "genesis": "genesis.json", "endpoints": [node]}
    (folder / "network.json").write_text(json.dumps(network))
    files = ("token", "tls_key", "tls_certificate", "jwks")
    lines = ['network = "network.json"', 'time_zone = "Europe/Zurich"']
    lines += [f'{each} = "none"' for each in files]
    (folder / "books.toml").write_text("\n".join(lines))

    async def fill() -> None:
        database = open_database(f"sqlite:///{folder / 'books.sqlite'}")
        await filled_books(database, lively().town)
        await database.close()

    asyncio.run(fill())
    return folder / "books.toml"


def said(config: Path, *words: str) -> tuple[int, str]:
    result = CliRunner().invoke(app, ["--config", str(config), *words])
    return result.exit_code, result.output


def test_a_statement_is_a_file_for_each_currency(config: Path, tmp_path: Path) -> None:
    day, folder = str(closed_days(ZONE)[2]), tmp_path / "statements"
    account = lively().alice.account.hex()
    for named in (account, f"{ALDER}-1"):
        words = ("--account", named, "--day", day, "--folder", str(folder), "--bic", "BANKDEFF")
        code, printed = said(config, *words, "--json")
        assert code == 0
        files = [Path(each) for each in json.loads(printed)["files"]]
        assert sorted(files) == sorted(folder.iterdir())
        found = [etree.parse(file).getroot() for file in files]
        assert [each.findtext(".//{*}Acct/{*}Ccy") for each in found] == ["EUR", "JPY", "USD"]
        assert {each.findtext(".//{*}Svcr//{*}BICFI") for each in found} == {"BANKDEFF"}
        assert {each.findtext(".//{*}Acct/{*}Prxy/{*}Id") for each in found} == {account}


@pytest.mark.parametrize(
    ("words", "code", "sentence"),
    [
        (("--day", "23.12.2026"), 2, "23.12.2026 is not a date such as 2026-12-23"),
        (("--kind", "camt.060"), 2, "camt.060 is not one of camt.052, camt.053, camt.054"),
        (("--bic", "bankdeff"), 2, "bankdeff is not a BIC"),
        (("--account", "12"), 1, "'12' is not an account (40 hex digits)"),
        (("--account", "ab" * 20), 1, f"Account {'ab' * 20} was not found"),
        (
            ("--day", str(open_day(ZONE))),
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
def test_what_was_typed_wrong_is_named(
    config: Path, tmp_path: Path, words: tuple[str, ...], code: int, sentence: str
) -> None:
    usual = ("--account", f"{ALDER}-1", "--day", str(closed_days(ZONE)[2]))
    ended, printed = said(config, *usual, "--folder", str(tmp_path), *words)
    assert (ended, sentence in " ".join(printed.replace("│", " ").split())) == (code, True), printed
    assert list(tmp_path.iterdir()) == []
