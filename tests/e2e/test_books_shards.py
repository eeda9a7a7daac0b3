"""A shard that is set up with the commands follows real nodes, and gains a bank by a rebuild."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick.cli.books import books_app
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.config import load_config
from tallystick.services.books.sharding import resharding
from tallystick.testing import running_network
from tallystick.wallet.errors import NotAccepted
from tallystick.wallet.transport.network_file import NetworkFile

pytestmark = pytest.mark.slow


async def _keep_replaced(*_: object) -> None:
    """Skip the ten seconds for which a rebuild waits for readers of the old tables."""


def test_a_shard_serves_its_bank_and_gains_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resharding.rebuild, "drop_replaced", _keep_replaced)
    with running_network(tmp_path / "network", members=1) as network:
        folder, runner = network.folder / "books", CliRunner()
        usual, file = load_config(folder / "books.toml"), network.folder / "network.json"
        folder.rename(folder.with_name("full"))
        folder.mkdir()
        token = tmp_path / "token.jwt"
        token.write_text(network.token("regulator"))
        files = "--network", file, "--token-file", token, "--jwks", usual.jwks.resolve()
        words = "init", folder, *files, "--port", usual.api_port, "--bank", "bank-a", "--json"
        made = runner.invoke(books_app, [*map(str, words)])
        shards = json.loads(made.stdout)["book_shards"]
        file.write_text(
            json.dumps(json.loads(file.read_text()) | {"books": [], "book_shards": shards})
        )
        network.file = NetworkFile.load(file)

        network.start_books()
        network.fund(network.account("bank-b"), "9.00")
        with network.blocking_wallet("bank-b") as payer, network.blocking_wallet("bank-a") as payee:
            payer.pay(network.account("bank-c"), "1.00", "USD")
            payer.pay(payee.account, "2.00", "USD")
            network.fund(payee.account, "3.00")
            assert len(payee.history(receipts=True)) == 2
            with pytest.raises(NotAccepted, match="only the data of bank-a"):
                payer.history()
        network._wait(network._books.stop())
        network._books = None

        config = folder / "books.toml"
        config.write_text(config.read_text().replace("banks = [", 'banks = ["bank-b", '))
        with pytest.raises(OperationalError, match="books rebuild"):
            network.start_books()
        rebuilt = runner.invoke(books_app, ["rebuild", "--config", str(config)])
        assert rebuilt.exit_code == 0, rebuilt.output
        network.start_books()
        with network.blocking_wallet("bank-b") as payer:
            assert len(payer.history(receipts=True)) == 3
