"""The commands of the backup guide run as written, on a books database with a corrected payee."""

import json
import re
from pathlib import Path

from typer.testing import CliRunner

from tallystick.__main__ import app
from tallystick.wallet.keys.signers import LocalSigner
from tests.e2e.commands import run_documented_command
from tests.networks import run_network

PAGE = Path(__file__).parents[3] / "docs/operations/backup-and-recovery.md"
IBAN, CONFIG = "DE89370400440532013000", "--config books/books.toml"


def test_erasure_survives_restore_of_earlier_backup(tmp_path, monkeypatch):
    commands = re.findall(r"(?m)^tallystick (?:books|personal-data) .*", PAGE.read_text())
    backup, restore, repair = commands
    with run_network(tmp_path / "net", members=1) as net:
        monkeypatch.chdir(net.folder)
        config = net.folder / "books" / "books.toml"
        config.write_text("keep_years = 0\n" + config.read_text())
        net.start_books()
        wrong_account, right_account = (
            net.open_account("bank-a", LocalSigner.generate()).hex() for _ in range(2)
        )
        for account in (wrong_account, right_account):
            run_documented_command(
                f"tallystick payees add Erika {account} --iban {IBAN} --replace --as bank-a --network ."
            )
        split = json.loads(
            run_documented_command(
                f"tallystick personal-data separate {wrong_account} {CONFIG} --json"
            )
        )
        assert split["separated"] == [f"account:{wrong_account}"]

        folder = json.loads(run_documented_command(f"{backup} --json"))["backup"]
        restore = restore.replace("backups/books-TIME-ID", folder) + " --yes"
        run_documented_command(
            f"tallystick personal-data erase {IBAN} {CONFIG} --certificate erased.json --yes"
        )
        assert "is in use" in run_documented_command(restore, 1)

    assert json.loads(run_documented_command(f"{restore} --json"))["records_erased"] == 2
    result = CliRunner().invoke(app, ["personal-data", "show", IBAN, *CONFIG.split(), "--json"])
    assert result.exit_code == 1
    assert json.loads(result.stdout)["error"].keys() == {"code", "sentence", "hint"}
    assert json.loads(result.stdout)["error"]["code"] == "NOT_FOUND"
    assert json.loads(result.stderr)["errors"]

    for path in Path("books").glob("*.sqlite*"):
        path.unlink()
    # The second run, as after an interruption, finds both databases.
    for cause in "The keys came from the backup", "If the key database was restored":
        assert cause in run_documented_command(restore)
    run_documented_command(f"tallystick personal-data show {IBAN} {CONFIG}")
    run_documented_command(f"{repair} --certificate erased.json")
    run_documented_command(f"tallystick personal-data show {IBAN} {CONFIG}", 1)
