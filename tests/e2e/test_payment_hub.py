"""Tests an ISO 20022 gateway with real nodes: the commands of its guide, and operation from a
restored store.
"""

import asyncio
import re
import shlex
import shutil
import subprocess
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner

from localnet.gateway import LocalHub
from localnet.network import LocalNetwork, tallystick
from tallystick.__main__ import app
from tallystick.common.clock import unix_ms
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.transactions import Transfer
from tallystick.services.iso import duplicate_check, store
from tallystick.services.iso.config import load_config
from tallystick.testing import RunningNetwork, free_base_port, running_network
from tallystick.wallet.client import Wallet
from tallystick.wallet.core import tx_builder
from tallystick.wallet.errors import Unreachable
from tallystick.wallet.submission.used_ids import NoOutcome, UsedIds, Word
from tests.e2e.gateway import change, message, pay_by_hand, received, running
from tests.unit.cli.whole_command import have_whole_command

PAGE = (Path(__file__).parents[2] / "docs/guides/iso20022-gateway.md").read_text()


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("hub") / "my-network") as running:
        running.fund(running.account("bank-a"), "100000.00", "EUR")
        running.start_books()
        yield running


@pytest.fixture(scope="module")
def made(net: RunningNetwork) -> Path:
    """Create the directory of a new gateway that has its own store and forwards no messages to
    other banks.
    """
    hub = LocalHub(LocalNetwork(net.folder), passes=False)
    hub.make()
    return hub.folder


@pytest.fixture
def office(made: Path, tmp_path: Path) -> Path:
    return Path(shutil.copytree(made, tmp_path / "office"))


@pytest.fixture
def uetr() -> str:
    return str(uuid.uuid4())


async def test_a_store_from_before_the_payment_gives_its_first_answer_and_pays_nothing(
    net, office, tmp_path, uetr
):
    backup = Path(shutil.copytree(office, tmp_path / "backup"))
    before = await received(net)
    async with running(office) as hub:
        assert await hub.answers(message(uetr)) == ["ACSC"]
    async with running(backup) as again:
        assert await again.answers(message(uetr)) == ["ACSC"]
    (first,), (second,) = hub.said, again.said
    assert re.sub("<CreDtTm>.*?<", "", first) == re.sub("<CreDtTm>.*?<", "", second)
    assert await received(net) == before + 100


async def test_what_was_paid_is_not_rejected_by_a_store_that_has_lost_it(net, office):
    lost, elsewhere, other, recalled = (str(uuid.uuid4()) for _ in range(4))
    for each in (lost, other, recalled):
        await pay_by_hand(net, each)
    await pay_by_hand(net, elsewhere, to="bank-c")
    before = await received(net)
    async with running(office) as hub:
        assert await hub.answers(message(other, amount="2.00")) == ["RJCT AM05"]
        recall = message(recalled, "camt.056.001.08")
        assert await hub.answers(message(recalled), recall) == ["ACSC", "RJCR NARR"]
        unknown_bank = message(lost).replace("BANKFRPP", "NEWBFRPP")
        assert "RJCT" not in str(await hub.answers(unknown_bank, message(elsewhere)))
        assert sum("PDNG" in each for each in hub.said) == 2
    assert await received(net) == before


async def test_old_bytes_in_a_backup_do_not_reject_what_newer_ones_have_paid(net, office, uetr):
    async with running(office) as hub, net.wallet("bank-a") as bank:
        await hub.take(message(uetr))
        (row,) = await hub.database.read(store.due, unix_ms(), 500)
        envelope = tx_builder.envelope_of(
            bank.terms, bank.account, row.key, unix_ms() - 120_000, 1_000
        )
        overdue = bank.sign(
            Transfer(*envelope, creditor=net.account("bank-b"), asset="EUR", amount_minor=100)
        )
        await hub.database.keep(store.sign, {row.number: overdue.raw})
    change(office, "UPDATE iso_messages SET came_ms = came_ms - 86400000")
    await pay_by_hand(net, uetr)
    async with running(office) as hub:
        until = time.monotonic() + 120
        while (said := await hub.work()) in ([], ["PDNG"]):
            assert time.monotonic() < until
        assert said == ["ACSC"]


async def test_nothing_is_rejected_or_signed_while_nobody_can_tell_what_was_paid(
    office, monkeypatch
):
    asked = []

    async def silent(_, account, id_, seconds):
        asked.append(id_)
        raise Unreachable("no node answers")

    async def all_of(*arguments):
        return set(arguments[-1])

    async def pruned(*_):
        return NoOutcome(Word.LEDGER)

    texts = [message(str(uuid.uuid4())) for _ in range(2 * duplicate_check.CONCURRENT_LOOKUPS_MAX)]
    async with running(office) as hub:
        monkeypatch.setattr(duplicate_check, "perhaps_used", all_of)
        monkeypatch.setattr(UsedIds, "outcome_ever", silent)
        texts[0] = texts[0].replace("BANKFRPP", "NEWBFRPP")
        assert await hub.answers(*texts) == ["PDNG"] * len(texts)
        assert len(asked) == duplicate_check.CONCURRENT_LOOKUPS_MAX, "one silence counts for all"
        monkeypatch.setattr(UsedIds, "outcome_ever", pruned)
        change(office, "UPDATE blocks_1 SET time_ms = 0")  # the bank's index is far behind
        assert await hub.work() == []
        monkeypatch.undo()
        assert await hub.work() == ["ACSC"] * (len(texts) - 1) + ["RJCT RC04"]


async def test_a_question_is_about_the_payment_that_it_means(office, uetr):
    """A customer payment, its cover payment and its return share one UETR."""
    covered = message(uetr).replace("INDA", "COVE")
    question = message(uetr, "pacs.028.001.03")
    async with running(office) as hub:
        assert await hub.answers(covered) == ["RJCT AG03"]
        assert await hub.answers(question) == ["RJCT AG03"]
        assert await hub.answers(message(uetr, "pacs.009.001.08")) == ["ACSC"]
        assert await hub.answers(question.replace("M-1", "M-2")) == ["ACSC"]
        (recalled,) = await hub.answers(message(uetr, "camt.056.001.08"))
        assert not recalled.startswith("CNCL"), "the cover has moved the money"


async def test_a_recall_of_several_payments_ends_when_the_last_is_decided(
    office, uetr, monkeypatch
):
    second = str(uuid.uuid4())
    recall = message(uetr, "camt.056.001.08")
    (part,) = re.findall("<TxInf>.*</TxInf>", recall)
    recall = recall.replace(part, part + part.replace(uetr, second))

    async def unreachable(_, transactions, **options):
        return [Unreachable("no node answers")] * len(transactions)

    async with running(office) as hub:
        monkeypatch.setattr(Wallet, "submit_many", unreachable)
        said = await hub.answers(message(second), recall)
        assert [each[:4] for each in said] == ["PDCR", "PDNG", "RJCR"]
        monkeypatch.undo()
        assert await hub.work() == ["CNCL", "RJCR NOOR", "RJCT DS02"]
        assert await hub.database.read(store.waiting) == (0, None)


async def test_a_validity_that_the_network_does_not_allow_is_named_at_the_start(office):
    with pytest.raises(OperationalError, match="valid_for_s: this network allows at most"):
        async with running(office, valid_for_s=10**9):
            pass


def run(line: str) -> str:
    done = CliRunner().invoke(app, shlex.split(line)[1:])
    assert done.exit_code == 0, (line, done.output, done.exception)
    return done.output


def test_the_page_does_what_it_says(net, monkeypatch):
    """Bank B has followed the same guide. Each gateway runs as a separate process."""
    have_whole_command()
    monkeypatch.chdir(net.folder.parent)
    port = free_base_port(2)
    settings = re.search(r"```toml\n(.*?)```", PAGE, re.DOTALL)[1]
    Path("iso.toml").write_text(f'{settings}listen = "127.0.0.1:{port}"\n')
    other = LocalHub(LocalNetwork(net.folder), "bank-b", port=port + 1)
    other.make()
    shutil.copy(load_config(other.config).card, "bank-b.json")
    banks = re.search(r"```csv\n(.*?)```", PAGE, re.DOTALL)[1]
    Path("banks.csv").write_text(re.sub("[0-9a-f]+…", net.account("bank-b").hex(), banks))
    *prepare, start = re.findall(r"^tallystick .*", PAGE, re.MULTILINE)
    for line in prepare:
        run(line.replace("iso.bank-a.example:7691", f"127.0.0.1:{port}"))
    other_config = f"--config {other.config}"
    run(f"tallystick iso trust hub-card.json {other_config}")

    by_folder, by_shell = str(uuid.uuid4()), str(uuid.uuid4())
    send = re.search(r"`(tallystick iso send .*?)`", PAGE)[1]
    before = asyncio.run(received(net))
    command = tallystick(*shlex.split(start)[1:])
    with subprocess.Popen(command, stdout=subprocess.PIPE) as hub:
        try:
            other.start()
            assert hub.stdout.readline()
            Path("messages/in/.payment.xml").write_text(message(by_folder))
            Path("messages/in/.payment.xml").rename("messages/in/payment.xml")
            Path("payment.xml").write_text(message(by_shell))
            until = time.monotonic() + 120
            while settled(Path("messages/out")) != {by_folder, by_shell}:
                assert time.monotonic() < until
                CliRunner().invoke(app, shlex.split(send)[1:])
                time.sleep(0.1)
            assert "<TxSts>ACSC</TxSts>" in run(send)
        finally:
            hub.terminate()
            other.stop()
    assert asyncio.run(received(net)) == before + 200


def settled(folder: Path) -> set[str]:
    texts = (file.read_text() for file in folder.glob("*.xml"))
    return {re.search("<OrgnlUETR>(.*?)<", each)[1] for each in texts if ">ACSC<" in each}
