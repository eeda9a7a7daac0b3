"""The sender that pays with pacs.008, cancels with camt.056, and checks with pacs.028.

A gateway pays from one account, so each payment has a gateway of its own. It is started again for
every message, and its responses are pacs.002 and camt.029 files.
"""

import asyncio
import shutil
from contextlib import suppress
from pathlib import Path
from typing import ClassVar

from localnet.gateway import LocalHub
from localnet.network import LocalNetwork
from tallystick.network.wire.errors import Refused
from tallystick.services.books.config import load_config
from tallystick.services.books.processes import open_books
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.sync.block_follower import follow
from tallystick.services.personal_data.payee_directory import add
from tallystick.services.personal_data.payee_entry import payee_of
from tallystick.services.personal_data.vault import open_vault
from tests.e2e.gateway import message, running
from tests.lifecycle.scene import PAYER_BANK, Scene
from tests.lifecycle.senders import Sender
from tests.lifecycle.views import Outcome, Payment, decimal

PAYEE_IBAN = "FR1420041010050500013M02606"
"""The creditor account of the sample messages."""
OUTCOMES = {
    "ACSC": ("settled", None),
    "PDNG": ("held", "A_PERSON_DECIDES"),
    "RJCT AM04": ("rejected", "INSUFFICIENT_FUNDS"),
    "RJCT AM02": ("rejected", "CAP_PER_PAYMENT"),
    "RJCT DS02": ("rejected", "CANCELLED"),
    "RJCT AB03": ("expired", "NOBODY_DECIDED"),
    "RJCT MS03": ("rejected", "DECLINED"),
    "RJCT AM14": ("rejected", "LIMIT_EXCEEDED"),
    "RJCT ED05": ("rejected", "UNSETTLED_AT_CLOSE"),
    "RJCT QUEUE_FULL": ("rejected", "QUEUE_FULL"),
}
"""What the status and reason codes of a pacs.002 mean."""
BY_TEXT = {
    "queued until the account has enough funds": ("queued", "INSUFFICIENT_FUNDS"),
    "queued until its earliest": ("queued", "AWAITING_EARLIEST_TIME"),
    "from its queue": ("rejected", "REVOKED"),
    "still queued at its deadline": ("expired", "NOT_FUNDED"),
    "The customer cut-off": ("rejected", "AFTER_CUSTOMER_CUTOFF"),
    "The interbank cut-off": ("rejected", "AFTER_INTERBANK_CUTOFF"),
    "No business day is open": ("rejected", "BUSINESS_DAY_CLOSED"),
}
"""The outcomes that share their codes with others, by a part of their explanation."""


class Pacs(Sender):
    features: ClassVar = {"hold", "queue"}
    omits: ClassVar = ("amount",)
    conceals: ClassVar = {"DENIED": "DECLINED"}
    _said = ""
    """The XML of the latest responses."""

    def send(self, payment: Payment) -> Outcome:
        (answer,) = self._exchange(payment, "pacs.008.001.08")
        return self._meaning(answer)

    def cancel(self, payment: Payment) -> None:
        assert "CNCL" in self._exchange(payment, "camt.056.001.08")

    def outcome(self, payment: Payment) -> Outcome:
        # The payment's own final response may appear as well, and must say the same.
        (answer,) = set(self._exchange(payment, "pacs.028.001.03"))
        return self._meaning(answer)

    def _meaning(self, answer: str) -> Outcome:
        explained = (found for text, found in BY_TEXT.items() if text in self._said)
        return Outcome(*(next(explained, None) or OUTCOMES[answer]), None)

    def _exchange(self, payment: Payment, name: str) -> list[str]:
        """Submit a message about the payment, and return the codes of the responses."""
        order = payment.history.order
        office = self.scene.shared(_office, payment.payees[0].id)
        text = message(self.scene.uetrs[payment.id], name, decimal(*order.amounts))
        settings = {"may_wait": order.may_wait, "hold_for_s": order.valid_for_s or 0}
        if order.valid_for_s and not order.may_wait:  # the deadline of a queued payment
            settings |= {"hold_for_s": 0, "queue_for_s": order.valid_for_s}

        async def exchange() -> list[str]:
            async with running(office, account=payment.payer.id.hex(), **settings) as gateway:
                answers = await gateway.answers(text)
                self._said = "".join(gateway.said)
                return answers

        return self.scene.run(exchange())


def _template(scene: Scene) -> Path:
    """Return the folder of a gateway that has never run, and whose books have all accounts."""
    hub = LocalHub(LocalNetwork(scene.net.folder), passes=False)
    hub.make()
    height = scene.net.node(scene.net.running[0]).driver.status().height

    async def catch_up() -> None:
        config = load_config(hub.books)
        database, stopping = open_books(config, hub.books), asyncio.Event()
        books = Books(database, scene.net.file.genesis)
        following = asyncio.create_task(follow(config, database, stopping))
        await _wait_for_height(books, height)
        stopping.set()
        await following
        await database.close()

    scene.run(catch_up())
    return hub.folder


async def _wait_for_height(books: Books, height: int) -> None:
    while True:
        with suppress(Refused):  # the books have no block yet
            if await books.ask(lambda look: look.as_of.height) >= height:
                return
        await asyncio.sleep(0.05)


def _office(scene: Scene, payee: bytes) -> Path:
    """Return the folder of a new gateway whose directory maps `PAYEE_IBAN` to this account."""
    template = scene.shared(_template)
    office = Path(shutil.copytree(template, template.with_name(payee.hex())))
    banks = {each.name: each.id for each in scene.net.file.genesis.participants}

    async def register() -> None:
        source = office / "books.toml"
        config = load_config(source)
        vault, database = open_vault(config, source), open_books(config, source)
        entries = [payee_of("Boulangerie Petit", payee, iban=PAYEE_IBAN)]
        await database.keep(add, vault, banks[PAYER_BANK], entries, [], "lifecycle", 1)
        await database.close()
        vault.close()

    scene.run(register())
    return office
