"""The payment form reports a signed payment's outcome, and never says that it was not paid while it
may still settle.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from html import unescape
from pathlib import Path
from typing import Any

import pytest
from eth_account import Account
from eth_account.messages import encode_typed_data
from msgspec import json

from tallystick.network.proofs.payment_details import to_payment_id
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NewAsset, NewLimit
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.payee_credential import PayeeCredential
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import NotAccepted, NotSent, OutcomeUnknown, Unreachable
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CENTRAL,
    EverydayScenario,
    FakeLedger,
    build_everyday_scenario,
)
from tests.books.page_client import PageClient, PageResponse, PagesHarness
from tests.sim.crypto import derive_spend_key
from tests.unit.services.books.web.payment_requests import make_payment_request


@dataclass
class FakeNodes:
    """Fake nodes that return the scripted responses in `says`, one per payment."""

    says: list[Any] = field(default_factory=list)
    received: list[Signed] = field(default_factory=list)
    of_badges: Exception | None = None

    async def verify_payee_credential(self, badge: PayeeCredential, token: str) -> None:
        assert token
        if self.of_badges is not None:
            raise self.of_badges

    async def send(self, signed: Signed, token: str) -> Any:
        assert token
        self.received.append(signed)
        error = self.says.pop(0)
        raise error(signed) if callable(error) else error


@pytest.fixture(scope="module")
def day() -> EverydayScenario:
    return build_everyday_scenario()


@pytest.fixture(scope="module")
def nodes() -> FakeNodes:
    return FakeNodes()


@pytest.fixture(scope="module")
def pages(
    day: EverydayScenario, nodes: FakeNodes, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[PagesHarness]:
    folder: Path = tmp_path_factory.mktemp("paying")
    with PagesHarness(folder, day.fake_ledger, submitter=nodes) as harness:
        yield harness


@pytest.fixture(scope="module")
def alice(pages: PagesHarness) -> PageClient:
    return PageClient(pages).sign_in(pages.token("read:own submit", ALDER))


def hidden_fields(page: PageResponse) -> dict[str, str]:
    """Return the hidden fields of the page's form."""
    return dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.html))


def signed_payment_form(alice: PageClient, day: EverydayScenario) -> dict[str, str]:
    """Return the form fields for a payment of 12.50, signed as by a browser wallet."""
    payer, payee = day.alice.account.hex(), day.bob.account.hex()
    page = alice.send("/pay", payer=payer, payee=payee, amount="12.50", asset="USD", id="rent")
    return sign_page_form(page, day)


def sign_page_form(page: PageResponse, day: EverydayScenario) -> dict[str, str]:
    """Return the form fields of a signing page, with Alice's signature added."""
    assert page.status == 200, page.text
    typed_data = json.decode(unescape(re.findall(r'data-typed="([^"]+)"', page.html)[0]))
    message = encode_typed_data(full_message=typed_data)
    signature = (
        Account.from_key(derive_spend_key(day.alice.key).secret).sign_message(message).signature
    )
    return hidden_fields(page) | {"signature": "0x" + bytes(signature).hex()}


def outcome_unknown(signed: Signed) -> OutcomeUnknown:
    return OutcomeUnknown("No final answer: waited 30 s", signed.reference)


def test_unknown_outcome_is_retried_with_same_bytes(
    alice: PageClient, day: EverydayScenario, nodes: FakeNodes
) -> None:
    nodes.says = [
        outcome_unknown,
        lambda _: Unreachable("No node answered."),
        lambda _: KeyError("a bug"),
    ]
    page = alice.post("/pay/send", signed_payment_form(alice, day))
    for _ in range(3):
        assert page.status == 202
        assert "Your payment of 12.50 USD is not confirmed yet" in page.text
        assert "Do not pay it again." in page.text
        assert "No payment was made" not in page.text
        assert nodes.received[-1].reference.id.hex() in page.text
        if nodes.says:
            page = alice.post("/pay/send", hidden_fields(page))
    assert len({submission.raw for submission in nodes.received[-3:]}) == 1


def test_refused_payment_form_keeps_payment_id(
    alice: PageClient, day: EverydayScenario, nodes: FakeNodes
) -> None:
    nodes.says = [NotAccepted(RejectReason.OVERLOADED)]
    page = alice.post("/pay/send", signed_payment_form(alice, day))
    assert (page.status, "The network did not accept this payment." in page.text) == (400, True)
    assert f'name="id" value="{nodes.received[-1].reference.id.hex()}"' in page.html
    assert 'name="amount" required value="12.50"' in page.html


def test_refused_payment_of_request_is_retried_with_same_id(
    alice: PageClient, day: EverydayScenario, nodes: FakeNodes
) -> None:
    request, nodes.says = make_payment_request(day), [NotAccepted(RejectReason.OVERLOADED)]
    form = hidden_fields(alice.open("/pay")) | {"request": str(request), "amount": "12,50"}
    page = alice.post("/pay/request/sign", form | {"payer": day.alice.account.hex()})
    page = alice.post("/pay/send", sign_page_form(page, day))
    assert (page.status, 'action="/pay/request/sign"' in page.html) == (400, True)
    page = alice.post("/pay/request/sign", hidden_fields(page))
    first, retried = (
        decode(nodes.received[-1].raw),
        decode(bytes.fromhex(hidden_fields(page)["transaction"])),
    )
    assert (retried.id, retried.payload_root, retried.amount_minor) == (
        first.id,
        request.commitment,
        1_250,
    )


@pytest.mark.parametrize(
    ("ahead_s", "said"), [(30 * 86_400, "is in the future"), (-2 * 86_400, "has expired")]
)
def test_future_or_expired_request_is_not_signed(
    alice: PageClient, day: EverydayScenario, ahead_s: int, said: str
) -> None:
    form = hidden_fields(alice.open("/pay")) | {
        "request": str(make_payment_request(day, 1_250, ahead_s))
    }
    page = alice.post("/pay/request/sign", form | {"payer": day.alice.account.hex()})
    assert (page.status, said in page.text) == (400, True)


@pytest.mark.parametrize("path", ["/pay/request", "/pay/request/sign"])
@pytest.mark.parametrize(
    "error", [NotSent(RejectReason.BAD_SIGNATURE, "other keys"), Unreachable("too few members")]
)
def test_unverified_payee_credential_is_not_shown_or_paid(
    alice: PageClient,
    day: EverydayScenario,
    nodes: FakeNodes,
    monkeypatch: pytest.MonkeyPatch,
    path: str,
    error: Any,
) -> None:
    monkeypatch.setattr(nodes, "of_badges", error)
    form = hidden_fields(alice.open("/pay")) | {"request": str(make_payment_request(day, 1_250))}
    page = alice.post(path, form | {"payer": day.alice.account.hex()})
    assert (page.status, getattr(error, "detail", error.message) in page.text) == (400, True)
    assert ("Bob" in page.html, "data-typed" in page.html) == (False, False)


def submit_request_form(alice: PageClient, day: EverydayScenario, amount: str) -> PageResponse:
    badge = str(make_payment_request(day).badge)
    return alice.send("/ask", badge=badge, amount=amount, asset="USD", reference="o-1", days="3")


@pytest.mark.parametrize(
    ("typed", "minor"),
    [("12.50", 1_250), (" 12,50 ", 1_250), ("1,250.75", 125_075), ("1.250,75", 125_075), ("", 0)],
)
def test_request_form_parses_local_amount_formats(
    alice: PageClient, day: EverydayScenario, typed: str, minor: int
) -> None:
    text = re.findall(r"TALLYSTICK:[A-Z2-7]+", submit_request_form(alice, day, typed).html)[0]
    assert PaymentRequest.read(text).amount_minor == minor


@pytest.mark.parametrize("typed", ["0", "0,00", "-5", "1,250", "1.250", "12.505", "1e3", "twelve"])
def test_request_form_refuses_ambiguous_or_invalid_amount(
    alice: PageClient, day: EverydayScenario, typed: str
) -> None:
    page = submit_request_form(alice, day, typed)
    assert (page.status, re.search(r"TALLYSTICK:[A-Z2-7]", page.html)) == (400, None)


def test_request_form_refuses_credential_only_if_proven_invalid(
    alice: PageClient, day: EverydayScenario, nodes: FakeNodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nodes, "of_badges", NotSent(RejectReason.BAD_SIGNATURE, "other keys"))
    assert submit_request_form(alice, day, "1.00").status == 400
    monkeypatch.setattr(nodes, "of_badges", Unreachable("too few members"))
    assert submit_request_form(alice, day, "1.00").status == 200


def test_unsent_payment_is_reported_as_not_paid(
    alice: PageClient, day: EverydayScenario, nodes: FakeNodes
) -> None:
    received_count = len(nodes.received)
    page = alice.post("/pay/send", signed_payment_form(alice, day) | {"signature": "0x12"})
    assert (page.status, "No payment was made by this attempt." in page.text) == (400, True)
    assert len(nodes.received) == received_count


def test_asset_added_after_genesis_is_payable_and_searchable(
    tmp_path: Path,
) -> None:
    ledger = FakeLedger()
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    limits = tuple(NewLimit(rule, "BHD", 2, 50_000, 0, ZERO) for rule in (1, 4))
    ledger.seal(ledger.changes(assets=(NewAsset("BHD", CENTRAL, 10**9),), limits=limits))
    ledger.seal(ledger.make_issue(alice, 7_500, "BHD"))
    with PagesHarness(tmp_path, ledger, submitter=FakeNodes()) as pages:
        treasurer = PageClient(pages).sign_in(pages.token("read:own submit", ALDER))
        assert "<option>BHD</option>" in treasurer.open("/pay").html
        payer, payee = alice.account.hex(), bob.account.hex()
        page = treasurer.send("/pay", payer=payer, payee=payee, amount="1.25", asset="BHD")
        assert (page.status, "Pay 1.25" in page.text and "BHD" in page.text) == (200, True)
        results_page = treasurer.open("/payments?asset=BHD")
        assert ("7.500 BHD" in results_page.text, "Unknown asset" in results_page.text) == (
            True,
            False,
        )


def test_resubmitted_form_reuses_payment_id(alice: PageClient, day: EverydayScenario) -> None:
    form = {"payer": day.alice.account.hex(), "payee": day.bob.account.hex(), "asset": "USD"}
    form["occasion"] = hidden_fields(alice.open("/pay"))["occasion"]

    def payment_id_for(**fields: str) -> str:
        page = alice.send("/pay", **form | fields)
        assert page.status == 200, page.text
        return str(decode(bytes.fromhex(hidden_fields(page)["transaction"])).id.hex())

    assert payment_id_for(amount="12.50") == payment_id_for(amount="12.5")
    assert payment_id_for(amount="12.50") != payment_id_for(amount="12.51")
    other_occasion = hidden_fields(alice.open("/pay"))["occasion"]
    assert payment_id_for(amount="12.50") != payment_id_for(amount="12.50", occasion=other_occasion)


def test_card_number_reference_is_refused_unless_already_paid(
    tmp_path: Path,
) -> None:
    ledger = FakeLedger()
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    ledger.seal(ledger.make_issue(alice, 5_000, "USD"))
    ledger.seal(
        ledger.make_transfer(alice, bob, 1_250, "USD", to_payment_id("4111 1111 1111 1111"))
    )
    with PagesHarness(tmp_path, ledger, submitter=FakeNodes()) as pages:
        page_client = PageClient(pages).sign_in(pages.token("read:own submit", ALDER))
        form = {"payer": alice.account.hex(), "payee": bob.account.hex(), "asset": "USD"}
        page = page_client.send("/pay", **form, amount="12.50", id="5555 5555 5555 4444")
        assert (page.status, "payment card number (…4444)" in page.text) == (400, True)
        assert "5555" not in re.sub(r"\b[0-9a-f]{64}\b", "", page.html)  # ignore random hex tokens
        response = page_client.send("/pay", **form, amount="12.50", id="4111 1111 1111 1111")
        assert (
            "You already made this payment" in page_client.open(response.headers["location"]).text
        )


def test_reused_reference_shows_first_payment(tmp_path: Path) -> None:
    ledger = FakeLedger()
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    ledger.seal(ledger.make_issue(alice, 5_000, "USD"))
    ledger.seal(ledger.make_transfer(alice, bob, 1_250, "USD", to_payment_id("rent")))
    with PagesHarness(tmp_path, ledger, submitter=FakeNodes()) as pages:
        page_client = PageClient(pages).sign_in(pages.token("read:own submit", ALDER))
        form = {"payer": alice.account.hex(), "payee": bob.account.hex(), "asset": "USD"}
        response = page_client.send("/pay", **form, amount="12.50", id="rent")
        page = page_client.open(response.headers["location"])
        assert "You already made this payment. It was not paid a second time." in page.text
        page = page_client.send("/pay", **form, amount="12.51", id="rent")
        assert (page.status, "This reference is already used by payment" in page.text) == (
            400,
            True,
        )
