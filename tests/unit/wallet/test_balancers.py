"""Behind a load balancer, the wallet accepts only the nodes' keys and knows which node sent each
response.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from itertools import chain, cycle
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from tallystick.network.wire.genesis import genesis_to_json
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Expired, Settled
from tallystick.wallet.errors import BadFile, NotTaken, Unreachable
from tallystick.wallet.transport.network_file import Balancer, NetworkFile
from tests.unit.wallet.fake_node import Manner, refusing, settling, silent
from tests.unit.wallet.networks import small_network
from tests.unit.wallet.test_client import HASTE, World, decode_unsigned, world

__all__ = ["world"]  # pytest fixture


@asynccontextmanager
async def balancer(ports: Iterator[int]) -> AsyncIterator[int]:
    """Run a TCP proxy that forwards each connection to the next of `ports`, and yield its port."""

    async def passed_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        behind, before = await asyncio.open_connection("127.0.0.1", next(ports))
        await asyncio.gather(copied(reader, before), copied(behind, writer))

    async def copied(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError):
            while data := await source.read(65_536):
                target.write(data)
        target.close()

    server = await asyncio.start_server(passed_on, "127.0.0.1", 0)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        server.close()


@asynccontextmanager
async def balanced(
    world: World, *manners: Manner, first: tuple[int, ...] = (), strangers: int = 0
) -> AsyncIterator[Wallet]:
    """Yield a wallet that reaches these nodes through a single load balancer address.

    `first` selects the nodes for the first connections; later ones are round-robin. The last
    `strangers` nodes are left out of the wallet's network file.
    """
    direct = await world.start(*manners)
    ports = [urlsplit(entry.url).port or 0 for entry in direct.network.endpoints]
    behind = direct.network.endpoints[: len(manners) - strangers]
    async with balancer(chain((ports[each] for each in first), cycle(ports))) as port:
        entry = Balancer(
            name="edge",
            url=f"https://127.0.0.1:{port}",
            tls_key_hash=behind[0].tls_key_hash,
            behind=behind,
        )
        file = replaced(direct.network, balancers=(entry,))
        wallet = Wallet(
            file,
            world.network.signers[1],
            token="t0ken",
            patience=HASTE,
            now_ms=lambda: world.now_ms,
        )
        wallet.checker._member_pins = direct.checker._member_pins
        async with wallet:
            yield wallet


def replaced(file: NetworkFile, **changes: Any) -> NetworkFile:
    fields = {name: getattr(file, name) for name in file.__struct_fields__}
    return NetworkFile(**fields | changes)


async def test_the_same_bytes_go_to_another_node_behind_the_address(world: World) -> None:
    async with balanced(world, silent, settling, settling, settling) as wallet:
        assert isinstance(await wallet.pay(world.creditor, "4.00", "USD"), Settled)
    assert len(set(world.asked)) == 1
    assert len(world.asked) > 1


async def test_one_member_that_refuses_is_not_believed_however_often_it_answers(
    world: World,
) -> None:
    liar = refusing(RejectReason.BAD_SIGNATURE)
    async with balanced(world, liar, settling, settling, settling, first=(0,) * 6) as wallet:
        assert isinstance(await wallet.pay(world.creditor, "4.00", "USD"), Settled)
    assert len(world.nodes[0].asked) >= 5


async def test_a_refusal_counts_once_two_members_gave_it(world: World) -> None:
    async with balanced(world, *[refusing(RejectReason.BAD_SIGNATURE)] * 4) as wallet:
        with pytest.raises(NotTaken) as caught:
            await wallet.pay(world.creditor, "4.00", "USD")
    assert caught.value.reason is RejectReason.BAD_SIGNATURE
    assert sum(bool(node.asked) for node in world.nodes) >= 2


async def test_many_payments_settle_through_one_address_while_a_member_refuses_them(
    world: World,
) -> None:
    liar = refusing(RejectReason.BAD_SIGNATURE)
    async with balanced(world, liar, settling, silent, settling) as wallet:
        signed = [wallet.sign(decode_unsigned(wallet, world, number)) for number in range(600)]
        ends = await wallet.submit_many(signed)
    assert {type(end) for end in ends} == {Settled}
    assert len(world.ledger.receipts) == 600, "each was ordered once"


async def test_a_stranger_behind_the_address_hears_nothing(world: World) -> None:
    async with balanced(world, settling, settling, first=(1,) * 200, strangers=1) as wallet:
        with pytest.raises(Unreachable) as caught:
            await wallet.pay(world.creditor, "4.00", "USD")
    assert "does not match the one pinned" in caught.value.message
    assert not world.nodes[1].tokens


async def test_a_payment_that_nobody_has_expires_on_the_word_of_two_members_behind_one_address(
    world: World,
) -> None:
    async with balanced(world, *[silent] * 4) as wallet:
        signed = wallet.sign(decode_unsigned(wallet, world))
        wallet.now_ms = lambda: signed.valid_until_ms + 1
        world.ledger.time_ms = signed.valid_until_ms + 1
        outcome = await wallet.send(signed)
    assert isinstance(outcome, Expired)
    assert outcome.evidence is not None
    assert len(outcome.evidence.nodes) >= 2
    assert set(outcome.evidence.nodes) <= {node.name for node in world.nodes}


FILE = {
    "endpoints": ["https://pay.bank.example:7443"],
    "books": ["https://pay.bank.example:7444/"],
}


def written(folder: Path, balancers: object) -> NetworkFile:
    """Write and load a network file with one node, no books service, and the given `balancers`
    value.
    """
    (folder / "genesis.json").write_bytes(genesis_to_json(small_network().genesis))
    node = {"name": "bank-a", "url": "https://127.0.0.1:7601", "tls_key_hash": "ab" * 32}
    document = {"name": "town", "genesis": "genesis.json", "endpoints": [node]}
    (folder / "network.json").write_text(json.dumps(document | {"balancers": balancers}))
    return NetworkFile.load(folder)


def test_a_network_file_names_addresses_in_front_of_its_nodes(tmp_path: Path) -> None:
    file = written(tmp_path, FILE)
    (entry,) = file.balancers
    assert (entry.name, entry.pins) == ("pay.bank.example:7443", {bytes.fromhex("ab" * 32)})
    assert file.books_balancers == (), "there are no books behind it"
    assert file.endpoints[0].url == "https://127.0.0.1:7601", "for wallets that know no balancers"


@pytest.mark.parametrize("note", [None, "ask the platform team", {"vendor": "F5"}, [1]])
def test_an_operators_own_note_under_that_name_stays_one(tmp_path: Path, note: object) -> None:
    assert written(tmp_path, note).balancers == ()


@pytest.mark.parametrize(
    "wrong", ["https://a:1", ["http://a:1"], [{"url": "https://a:1"}], ["https://a:1"] * 9]
)
def test_what_is_meant_for_wallets_and_wrong_is_named(tmp_path: Path, wrong: object) -> None:
    with pytest.raises(BadFile, match="balancers"):
        written(tmp_path, {"endpoints": wrong})
