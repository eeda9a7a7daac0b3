"""Runs several banks' gateways in one event loop, with real databases, keys, files and loopback
TLS, but no node.

    async with hubs(folder, town, ALDER, BIRCH) as (alder, birch):
        (root,) = await alder.passing.hand_over(BIRCH, [handed(...)])
        town.seal(town.pays(..., payload_root=root))
        await birch.follow()
        birch.received()
"""

import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from aiohttp import web
from msgspec import structs

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.status_writer import Writer
from tallystick.network.transport.tls import make_identity
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.genesis import genesis_hash
from tallystick.services.books.block_store.block_ranges import store_ranges
from tallystick.services.books.database import open_database
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.iso.interbank.atomic_folder import AtomicFolder
from tallystick.services.iso.interbank.descriptor_store import DescriptorStore
from tallystick.services.iso.interbank.gateway_descriptor import Card, card_digest, card_to_bytes
from tallystick.services.iso.interbank.gateway_keys import GatewayKeys, make_keys
from tallystick.services.iso.interbank.inbound_delivery import (
    InboundDelivery,
    SettledInboundPayment,
)
from tallystick.services.iso.interbank.local_identity import LocalGateway
from tallystick.services.iso.interbank.lost_messages import LostMessages
from tallystick.services.iso.interbank.peer_client import PATH
from tallystick.services.iso.interbank.receiver import EnvelopeReceiver
from tallystick.services.iso.interbank.root_keys import RootKeys
from tallystick.services.iso.interbank.sender import InterbankSender, OutboundPayment
from tallystick.services.personal_data.identifiers import iban_mark
from tallystick.services.personal_data.tables import bind
from tallystick.services.personal_data.vault import open_vault
from tests.books.ledgers import Holder, Town, filled_books
from tests.books.runs import runs_of
from tests.sim.crypto import spend_key
from tests.unit.network.iso20022.samples import document, one


class TownRoots:
    """Provides banks' current root keys from the test ledger."""

    def __init__(self, town: Town) -> None:
        self._town = town

    async def of(self, bank: int) -> RootKeys:
        account = self._town.ledger.account(self._town.root(bank).account)
        return RootKeys(account.keys, account.threshold)


class Hub:
    """One bank's gateway."""

    def __init__(self, folder: Path, town: Town, bank: int) -> None:
        self.folder, self.town, self.bank = folder, town, bank
        self.disputed: list[SettledInboundPayment] = []
        self.directory: dict[str, bytes] = {}
        """Maps IBANs to ledger accounts."""
        self.known_key = bank
        """The number of the root key that signs gateway descriptors."""
        self.store = ""
        """The URL of the books database. If empty, an SQLite file is used."""
        self.is_shard = False
        """Whether its books database has only this bank."""
        self._blocks = 0
        folder.mkdir(parents=True)
        self.tls = make_identity("hub", folder / "tls.key", folder / "tls.crt")

    async def open(self) -> None:
        """Start listening and create a gateway descriptor for that address."""
        self.database = open_database(self.store or f"sqlite:///{self.folder / 'books.sqlite'}")
        banks = (self.bank,) if self.is_shard else ()
        self.books = await filled_books(self.database, self.town, banks=banks)
        self._blocks = len(self.town.blocks)
        settings = SimpleNamespace(people_keys="sqlite:///people-keys.sqlite")
        self.vault = open_vault(settings, self.folder / "books.toml")
        await self.database.keep(bind, self.vault)
        app = web.Application()
        app.router.add_post(PATH, self._handle)
        self.runner = web.AppRunner(app, access_log=None)
        await self.runner.setup()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.folder / "tls.crt", self.folder / "tls.key")
        await web.TCPSite(self.runner, "127.0.0.1", 0, ssl_context=context).start()
        self.url = f"https://127.0.0.1:{self.runner.addresses[0][1]}"
        self.renew_card(1)
        self.start()

    def start(self) -> None:
        """Create the gateway's in-memory state, as a new process would."""
        town = self.town
        digester = Digester(Domain(town.ledger.chain, genesis_hash(town.genesis)))
        own = LocalGateway(self.folder / "hub-card.json", self.folder / "hub-keys.json")
        clock = lambda: town.now_ms  # noqa: E731
        self.cards = DescriptorStore(self.database, digester, TownRoots(town), clock)
        self.passing = InterbankSender(own, self.cards, self.database, self.vault)
        self.taking = EnvelopeReceiver(
            own, self.cards, self.books, self.vault, self._directory, self.passing, clock
        )
        self.lost_messages = LostMessages(self.books, self.passing, self.bank, clock)
        self.arriving = InboundDelivery(
            self.books,
            self.vault,
            AtomicFolder(self.folder / "received"),
            Writer("BANKFRPPXXX", None, None, None),
            self.disputed.append,
            clock,
        )

    async def _handle(self, request: web.Request) -> web.Response:
        return await self.taking.handle(request)

    def _directory(self, look: Any, marks: Any) -> Any:
        known = {iban_mark(iban): account for iban, account in self.directory.items()}
        return {mark: known[mark] for mark in marks if mark in known}

    def renew_card(self, made_ms: int, **changes: Any) -> Card:
        """Generate new keys and a descriptor for them, signed by the bank's root key."""
        make_keys(self.folder / "hub-keys.json", made_ms)
        sealing, signing = GatewayKeys.load(self.folder / "hub-keys.json").newest
        chain = self.town.ledger.chain
        card = Card("tallystick/hub-card", 1, chain, self.bank, made_ms, self.url, self.tls, sealing, signing)  # fmt: skip
        self.card = self.sign(structs.replace(card, **changes))
        (self.folder / "hub-card.json").write_bytes(card_to_bytes(self.card))
        return self.card

    def sign(self, card: Card) -> Card:
        digester = Digester(Domain(self.town.ledger.chain, genesis_hash(self.town.genesis)))
        signature = spend_key(self.known_key).sign_recoverable(card_digest(digester, card), hasher=None)[:64]  # fmt: skip
        return structs.replace(card, signatures=(signature,))

    async def follow(self) -> int:
        """Index the test ledger's new blocks and deliver the messages that have arrived."""
        height, blocks = self._blocks, self.town.blocks
        if blocks[height:]:
            checker = BlockRangeVerifier(self.town.genesis, height, blocks[height - 1].link)
            runs = [checker.take(data) for data in runs_of(self.town, height + 1)]
            written = await self.database.write(BlockWriter().write, blocks[height:])
            await self.database.write(store_ranges, runs, written)
        self._blocks = len(blocks)
        return await self.arriving.look()

    def received(self) -> list[bytes]:
        """Return the files delivered to the bank's own system."""
        return [file.read_bytes() for file in sorted((self.folder / "received").glob("*.xml"))]

    async def close(self) -> None:
        await self.passing.close()
        await self.runner.cleanup()
        await self.database.close()
        self.vault.close()


@asynccontextmanager
async def hubs(
    folder: Path, town: Town, *banks: int, stores: Sequence[str] = (), sharded: bool = False
) -> AsyncIterator[list[Hub]]:
    """Yield gateways that trust each other's descriptors. `stores` are their database URLs."""
    opened = [Hub(folder / str(bank), town, bank) for bank in banks]
    for hub, store in zip(opened, stores, strict=False):
        hub.store = store
    for hub in opened:
        hub.is_shard = sharded
        await hub.open()
    for hub in opened:
        for other in opened:
            if other is not hub:
                await hub.cards.know(other.card)
    try:
        yield opened
    finally:
        for hub in opened:
            await hub.close()


def message(name: str = "pacs.008.001.08", **changes: str) -> Message:
    """Return a sample message with the given text replacements."""
    text = document(name)
    for old, new in changes.items():
        text = text.replace(old, new)
    return one(text)


def handed(
    town: Town, payer: Holder, payee: Holder, number: int = 1, /, **changes: Any
) -> OutboundPayment:
    """Return a payment of 1250.75 EUR, the amount in the sample messages."""
    values: dict[str, Any] = {
        "payment": bytes([number]) * 32,
        "payer": payer.account,
        "payee": payee.account,
        "asset": "EUR",
        "amount_minor": 1250_75,
        "until_ms": town.now_ms + 600_000,
        "message": message(),
    }
    return OutboundPayment(**(values | changes))
