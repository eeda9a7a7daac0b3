"""The commands of the backup guide run as written, on a books database with a corrected payee."""

import json
import re
from pathlib import Path

from typer.testing import CliRunner

from tallystick.__main__ import app
from tallystick.testing import running_network
from tallystick.wallet.keys.signers import LocalSigner
from tests.e2e.test_people import run
from tests.unit.cli.whole_command import have_whole_command

PAGE = Path(__file__).parents[2] / "docs/operations/books-backup.md"
HERS, CONFIG = "DE89370400440532013000", "--config books/books.toml"


def test_an_erasure_survives_the_restore_of_an_earlier_backup(tmp_path, monkeypatch):
    have_whole_command()
    backup, restore, repair = re.findall(r"^tallystick .*", PAGE.read_text(), re.MULTILINE)
    with running_network(tmp_path / "net", members=1) as net:
        monkeypatch.chdir(net.folder)
        config = net.folder / "books" / "books.toml"
        config.write_text("keep_years = 0\n" + config.read_text())
        net.start_books()
        wrong, right = (net.open_account("bank-a", LocalSigner.generate()).hex() for _ in range(2))
        for account in (wrong, right):
            run(
                f"tallystick payees add Erika {account} --iban {HERS} --replace --as bank-a --network ."
            )
        split = json.loads(run(f"tallystick people separate {wrong} {CONFIG} --json"))
        assert split["separated"] == [f"account:{wrong}"]

        folder = json.loads(run(f"{backup} --json"))["backup"]
        restore = restore.replace("backups/books-TIME-ID", folder) + " --yes"
        run(f"tallystick people erase {HERS} {CONFIG} --certificate erased.json --yes")
        assert "is in use" in run(restore, 1)

    assert json.loads(run(f"{restore} --json"))["records_erased"] == 2
    shown = CliRunner().invoke(app, ["people", "show", HERS, *CONFIG.split(), "--json"])
    assert shown.exit_code == 1
    assert json.loads(shown.stdout)["error"].keys() == {"code", "sentence", "hint"}
    assert json.loads(shown.stdout)["error"]["code"] == "NOT_FOUND"
    assert json.loads(shown.stderr)["errors"]

    for path in Path("books").glob("*.sqlite*"):
        path.unlink()
    assert "erasure logs were lost" in run(restore)
    run(f"tallystick people show {HERS} {CONFIG}")
    run(f"{repair} --certificate erased.json")
    run(f"tallystick people show {HERS} {CONFIG}", 1)
