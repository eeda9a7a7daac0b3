"""The sender that pays with pacs.008, cancels with camt.056, and checks with pacs.028.

A gateway pays from one account, so each payment has a gateway of its own. It is started again for
every message, and its responses are pacs.002 and camt.029 files.
"""

import asyncio
import shutil
from pathlib import Path
from typing import ClassVar

from localnet.gateway import LocalGateway
from localnet.waiting import wait_until_async
from tallystick.network.wire.errors import Refused
from tallystick.services.books.sync.block_follower import follow
from tallystick.services.database.read_snapshot import Books
from tallystick.services.personal_data.payee_directory import add_payees
from tallystick.services.personal_data.payee_entry import build_payee
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.runtime.books_config import load_config
from tallystick.services.runtime.books_database import open_books
from tests.e2e.gateway.stepped_gateway import build_message, run_gateway
from tests.lifecycle.harness import PAYER_BANK, LifecycleHarness
from tests.lifecycle.histories import ASSET
from tests.lifecycle.senders import Sender
from tests.lifecycle.views import Outcome, Payment, format_decimal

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
OUTCOMES_BY_TEXT = {
    "queued until the account has enough funds": ("queued", "INSUFFICIENT_FUNDS"),
    "queued until its earliest": ("queued", "AWAITING_EARLIEST_TIME"),
    "from its queue": ("rejected", "REVOKED"),
    "still queued at its deadline": ("expired", "NOT_FUNDED"),
    "The customer cut-off": ("rejected", "AFTER_CUSTOMER_CUTOFF"),
    "The interbank cut-off": ("rejected", "AFTER_INTERBANK_CUTOFF"),
    "No business day is open": ("rejected", "BUSINESS_DAY_CLOSED"),
}
"""The outcomes that share their codes with others, by a part of their explanation."""


def parse_outcome(code: str, responses: str) -> Outcome:
    """Return what a pacs.002 means, given its status and reason codes and its XML."""
    matches = (outcome for text, outcome in OUTCOMES_BY_TEXT.items() if text in responses)
    return Outcome(*(next(matches, None) or OUTCOMES[code]), None)


class PacsSender(Sender):
    features: ClassVar = {"hold", "queue"}
    omitted_fields: ClassVar = ("amount",)
    conceals: ClassVar = {"DENIED": "DECLINED"}
    _last_responses = ""
    """The XML of the latest responses."""

    def send(self, payment: Payment) -> Outcome:
        (code,) = self._exchange(payment, "pacs.008.001.08")
        return parse_outcome(code, self._last_responses)

    def cancel(self, payment: Payment) -> None:
        assert "CNCL" in self._exchange(payment, "camt.056.001.08")

    def outcome(self, payment: Payment) -> Outcome:
        # The payment's own final response may appear as well, and must say the same.
        (code,) = set(self._exchange(payment, "pacs.028.001.03"))
        return parse_outcome(code, self._last_responses)

    def _exchange(self, payment: Payment, name: str) -> list[str]:
        """Submit a message about the payment, and return the codes of the responses."""
        order = payment.history.order
        gateway_dir = self.harness.get_or_create(_create_gateway_dir, payment.payees[0].id)
        text = build_message(self.harness.uetrs[payment.id], name, format_decimal(*order.amounts))
        text = text.replace('Ccy="EUR"', f'Ccy="{ASSET}"')
        settings = {"may_wait": order.may_wait, "hold_for_s": order.valid_for_s or 0}
        if order.valid_for_s and not order.may_wait:  # the deadline of a queued payment
            settings |= {"hold_for_s": 0, "queue_for_s": order.valid_for_s}

        async def submit_message() -> list[str]:
            async with run_gateway(
                gateway_dir, account=payment.payer.id.hex(), **settings
            ) as gateway:
                codes = await gateway.answers(text)
                self._last_responses = "".join(gateway.responses)
                return codes

        return self.harness.run(submit_message())


def _create_template_gateway(harness: LifecycleHarness) -> Path:
    """Return the folder of a gateway that has never run, and whose books have all accounts."""
    site = harness.sites[PAYER_BANK]
    gateway = LocalGateway(
        site.files, PAYER_BANK, passes=False, books_template=site.books_config.parent
    )
    gateway.create_config()
    height = harness.reviewer.balance(confirmed=True).height

    async def catch_up() -> None:
        config = load_config(gateway.books)
        database, stopping = open_books(config, gateway.books), asyncio.Event()
        books = Books(database, site.file.genesis)
        follow_task = asyncio.create_task(follow(config, database, stopping))
        await wait_until_async(
            lambda: books.run_query(lambda snapshot: snapshot.as_of.height >= height),
            ignoring=Refused,  # the books have no block yet
        )
        stopping.set()
        await follow_task
        await database.close()

    harness.run(catch_up())
    return gateway.folder


def _create_gateway_dir(harness: LifecycleHarness, payee: bytes) -> Path:
    """Return the folder of a new gateway whose directory maps `PAYEE_IBAN` to this account."""
    template = harness.get_or_create(_create_template_gateway)
    gateway_dir = Path(shutil.copytree(template, template.with_name(payee.hex())))

    async def register_payee() -> None:
        source = gateway_dir / "books.toml"
        config = load_config(source)
        vault, database = open_vault(config, source), open_books(config, source)
        entries = [build_payee("Boulangerie Petit", payee, iban=PAYEE_IBAN)]
        await database.write_durably(
            add_payees, vault, harness.bank_ids[PAYER_BANK], entries, [], "lifecycle", 1
        )
        await database.close()
        vault.close()

    harness.run(register_payee())
    return gateway_dir
