"""The sender that pays with pacs.008, cancels with camt.056, and checks with pacs.028.

A gateway pays from one account, so each payment has a gateway of its own. It is started again for
every message, and its responses are pacs.002 and camt.029 files. The payee's bank has one gateway.
"""

import shutil
from dataclasses import replace
from typing import ClassVar

from localnet.gateway import LocalGateway, index_blocks, set_up_gateways
from tallystick.hub import build_iban
from tallystick.services.personal_data.payee_entry import build_payee
from tests.e2e.gateway.stepped_gateway import PAYEE_IBAN, build_message, run_gateway
from tests.lifecycle.harness import PAYEE_BANK, PAYER_BANK, LifecycleHarness
from tests.lifecycle.histories import ASSET, History
from tests.lifecycle.senders import Sender
from tests.lifecycle.views import Outcome, Payment, format_decimal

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

    def __init__(self, harness: LifecycleHarness) -> None:
        """Set up the gateways before any history assigns the settlement account's role."""
        super().__init__(harness)
        self._payer, self._payee = (
            LocalGateway(harness.sites[bank].files, bank) for bank in (PAYER_BANK, PAYEE_BANK)
        )
        set_up_gateways(self._payer, self._payee)
        harness.stack.enter_context(self._payee.receiving())
        self._ibans: dict[bytes, str] = {}
        """The IBAN under which both banks list each payee's account."""

    @classmethod
    def supports(cls, history: History) -> bool:
        """A gateway lets every payment be held, so none is declined for needing a review."""
        return super().supports(history) and history.name != "declined for review"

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
        order, payee = payment.history.order, payment.payees[0].id
        gateway = replace(self._payer, home=self._payer.folder.with_name(payee.hex()))
        if payee not in self._ibans:
            self.harness.run(self._create_gateway(gateway, payee))
        text = build_message(self.harness.uetrs[payment.id], name, format_decimal(*order.amounts))
        text = text.replace('Ccy="EUR"', f'Ccy="{ASSET}"').replace(PAYEE_IBAN, self._ibans[payee])
        keys = self._payer.network.folder / "wallets"
        settings = {
            "account": payment.payer.id.hex(),
            "keystore": keys / f"{PAYER_BANK}.keystore.json",
            "password": keys / f"{PAYER_BANK}.password",
            "hold_for_s": order.valid_for_s or 0,
        }

        async def submit_message() -> list[str]:
            async with run_gateway(gateway.folder, **settings) as hub:
                codes = await hub.answers(text)
                self._last_responses = "".join(hub.responses)
                return codes

        return self.harness.run(submit_message())

    async def _create_gateway(self, gateway: LocalGateway, payee: bytes) -> None:
        """Copy the gateway that has never run, and list the payee's account at both banks."""
        if not self._ibans:  # all accounts are open by now
            async with self.harness.connect(PAYER_BANK) as bank:
                height = (await bank.balance(confirmed=True)).height
            for local in self._payer, self._payee:
                await index_blocks(local.books, height)
        shutil.copytree(self._payer.folder, gateway.folder)
        iban = self._ibans[payee] = build_iban("FR", f"{len(self._ibans):023}")
        for local in gateway, self._payee:
            await local.add_payees([build_payee("Boulangerie Petit", payee, iban=iban)])
