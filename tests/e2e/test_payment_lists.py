"""On a real network, a payment file is started on one computer and finished on another, and ids are
looked up in bulk.
"""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.core.tx_builder import parse_id
from tallystick.wallet.submission.used_ids_bulk import perhaps_used, settled_among
from tests.unit.wallet.desk import command

LINES = 40


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("lists") / "net") as running:
        running.fund(running.account("bank-a"), "1000.00", "USD")
        yield running


def computer(net: RunningNetwork, name: str) -> Path:
    """Create a directory with a clerk's copy of the network files."""
    folder = net.folder.parent / name
    names = shutil.ignore_patterns("nodes", "books", "payment-journals.txt")
    shutil.copytree(net.folder, folder / "net", ignore=names)
    return folder


def pay(folder: Path, *words: str) -> tuple[int, dict[str, object]]:
    files = ("--file", str(folder / "salaries.csv"), "--network", str(folder / "net"))
    done = CliRunner().invoke(command(), ("pay", *files, "--as", "bank-a", "--json", *words))
    return done.exit_code, json.loads(done.stdout)


def test_a_list_is_begun_here_finished_there_and_each_line_paid_once(net: RunningNetwork) -> None:
    payee = net.account("bank-b").hex()
    rows = ["id,creditor,amount,asset", *(f"{n:03},{payee},1.00,USD" for n in range(LINES + 5))]
    first, second = computer(net, "first"), computer(net, "second")
    (first / "salaries.csv").write_text("\n".join(rows[: LINES + 1]))
    (second / "salaries.csv").write_text("\n".join(rows))
    assert pay(first)[0] == 0
    code, said = pay(second)
    assert (code, said["payments"], said["settled_before"]) == (0, LINES + 5, LINES)
    with net.blocking_wallet("bank-b") as shop:
        assert shop.balance(confirmed=True).minor["USD"] == 100 * (LINES + 5)


async def test_many_ids_are_looked_up_together(net: RunningNetwork) -> None:
    """Looks up the ids of the payment file above, plus some unused ids."""
    ids = [parse_id(f"{n:03}") for n in range(LINES + 10)]
    payer, payee = net.account("bank-a"), net.account("bank-b")
    async with net.wallet("bank-a") as wallet:
        used = await perhaps_used(wallet.endpoints, wallet.checker, payer, ids)
        found = await settled_among(wallet.endpoints, wallet.checker, wallet.digester, payer, ids)
    assert used == set(ids[: LINES + 5])
    assert {id_: each.payee for id_, each in found.items()} == dict.fromkeys(used, payee)
