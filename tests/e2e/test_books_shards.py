"""Shards that are set up, rebuilt and restored with the commands follow real nodes."""

import asyncio
import json
from pathlib import Path
from uuid import uuid4

import pytest
from typer.testing import CliRunner

from localnet.gateway import LocalHub
from localnet.network import LocalNetwork
from tallystick.cli.books import books_app
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.config import load_config
from tallystick.services.books.sharding import resharding
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.errors import NotAccepted
from tallystick.wallet.transport.network_file import NetworkFile
from tests.e2e.gateway import message, pay_by_hand, received, running

pytestmark = pytest.mark.slow


async def _keep_replaced(*_: object) -> None:
    """Skip the ten seconds for which a rebuild waits for readers of the old tables."""


def _stop_books(network: RunningNetwork) -> None:
    network._wait(network._books.stop())
    network._books = None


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
        _stop_books(network)

        config = folder / "books.toml"
        config.write_text(config.read_text().replace("banks = [", 'banks = ["bank-b", '))
        with pytest.raises(OperationalError, match="books rebuild"):
            network.start_books()
        rebuilt = runner.invoke(books_app, ["rebuild", "--config", str(config)])
        assert rebuilt.exit_code == 0, rebuilt.output
        network.start_books()
        with network.blocking_wallet("bank-b") as payer:
            assert len(payer.history(receipts=True)) == 3


def test_a_gateway_works_on_a_shard_that_was_split_from_a_backup_of_full_books(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resharding.rebuild, "drop_replaced", _keep_replaced)
    with running_network(tmp_path / "network", members=1) as network:
        config, uetrs = network.folder / "books/books.toml", [str(uuid4()), str(uuid4())]

        def books(*words: object) -> None:
            done = CliRunner().invoke(books_app, [*map(str, words), "--config", str(config)])
            assert done.exit_code == 0, done.output

        network.fund(network.account("bank-a"), "9.00", "EUR")
        asyncio.run(pay_by_hand(network, uetrs[0]))
        network.start_books()
        books("backup", "--to", tmp_path / "backups")
        _stop_books(network)
        for file in config.parent.glob("*.sqlite*"):
            file.unlink()
        config.write_text('banks = ["bank-a"]\n' + config.read_text())
        books("restore", *(tmp_path / "backups").glob("books-*"), "--yes")
        books("rebuild")
        network.start_books()

        async def answers(bank: str) -> list[str]:
            hub = LocalHub(LocalNetwork(network.folder), bank, passes=False)
            await asyncio.to_thread(hub.make)
            async with running(hub.folder) as gateway:
                return await gateway.answers(*map(message, uetrs))

        assert asyncio.run(answers("bank-a")) == ["ACSC", "ACSC"]
        assert asyncio.run(received(network)) == 2_00
        with network.blocking_wallet("bank-a") as payer:
            assert len(payer.history(receipts=True)) == 3
        with pytest.raises(OperationalError, match=r"needs bank-b, .* has only bank-a"):
            asyncio.run(answers("bank-b"))
