"""Assembles the components that exchange messages with other banks' gateways.

async with open_between(files, books_config, books, vault, by, directory) as between:
    between.passing.hand_over(…)                  # before a payment is ordered
    app.router.add_post(PATH, between.taking.handle)
    await between.arriving.run()                  # until cancelled
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import structlog

from tallystick.network.iso20022.status_writer import Writer
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.config import BooksConfig
from tallystick.services.books.read_snapshot import Books
from tallystick.services.iso.interbank.account_check import Directory
from tallystick.services.iso.interbank.atomic_folder import Folder
from tallystick.services.iso.interbank.descriptor_store import Cards
from tallystick.services.iso.interbank.handovers import Handovers
from tallystick.services.iso.interbank.inbound_delivery import Arriving, Settled
from tallystick.services.iso.interbank.local_identity import OwnHub
from tallystick.services.iso.interbank.receiver import Taking
from tallystick.services.iso.interbank.root_keys import LedgerRoots
from tallystick.services.iso.interbank.sender import Passing
from tallystick.services.iso.token_file import TokenFile
from tallystick.services.personal_data.vault import Vault
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import WalletError

log = structlog.get_logger("iso")


@dataclass(frozen=True, slots=True)
class HubFiles:
    """Paths of the files that the gateway needs for interbank messaging."""

    card: Path
    """The gateway descriptor, as written by `tallystick iso card`."""
    keys: Path
    """The private keys that belong to the descriptor."""
    received: Path
    """The output folder for the messages of settled incoming payments."""


@dataclass(frozen=True, slots=True)
class Between:
    """The components that send messages to other banks' gateways, and receive and deliver
    theirs.
    """

    passing: Handovers
    taking: Taking
    arriving: Arriving


@asynccontextmanager
async def open_cards(config: BooksConfig, books: Books) -> AsyncIterator[Cards]:
    """Open the store of other banks' gateway descriptors.

    Root keys are read from the ledger with the books service's token, which may read every account.
    """
    try:
        wallet = Wallet(config.network, token=TokenFile(config.token))
    except WalletError as error:
        raise OperationalError(str(error)) from None
    async with wallet:
        banks = frozenset(int(each.id) for each in books.genesis.participants)
        yield Cards(books.database, wallet.digester, LedgerRoots(wallet, banks))


@asynccontextmanager
async def open_between(
    files: HubFiles,
    config: BooksConfig,
    books: Books,
    vault: Vault,
    by: Writer,
    directory: Directory,
) -> AsyncIterator[Between]:
    """Create the interbank components for the bank `by`, and close them on exit.

    Raises:
        OperationalError: The gateway descriptor or its keys are missing.
    """
    own = OwnHub(files.card, files.keys)
    async with open_cards(config, books) as cards:
        passing = Passing(own, cards, books.database, vault)
        taking = Taking(own, cards, books, vault, directory)
        arriving = Arriving(books, vault, Folder(files.received), by, _report)
        handovers = Handovers(passing)
        try:
            yield Between(handovers, taking, arriving)
        finally:
            await handovers.close()
            await passing.close()


def _report(settled: Settled) -> None:
    """Log a settled payment that differs from its message. An operator must contact the other
    bank.
    """
    log.error(
        "payment does not match its message; the message is withheld",
        place=str(settled.place),
        payment=settled.id.hex(),
        payer=settled.payer.hex(),
        message_from_bank=settled.row.key.bank,
    )
