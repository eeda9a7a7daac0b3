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

from tallystick.network.proofs.payment_details import id_of
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NewAsset, NewLimit
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.payee_credential import Badge, badge_digest
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import NotSent, NotTaken, OutcomeUnknown, Unreachable
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, Everyday, Town, everyday
from tests.books.visitor import PagesStage, Seen, Visitor
from tests.sim.crypto import spend_key


@dataclass
class Nodes:
    """Fake nodes that return the scripted responses in `says`, one per payment."""

    says: list[Any] = field(default_factory=list)
    heard: list[Signed] = field(default_factory=list)
    of_badges: Exception | None = None

    async def check_badge(self, badge: Badge, token: str) -> None:
        assert token
        if self.of_badges is not None:
            raise self.of_badges

    async def send(self, signed: Signed, token: str) -> Any:
        assert token
        self.heard.append(signed)
        said = self.says.pop(0)
        raise said(signed) if callable(said) else said


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture(scope="module")
def nodes() -> Nodes:
    return Nodes()


@pytest.fixture(scope="module")
def stage(
    day: Everyday, nodes: Nodes, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[PagesStage]:
    folder: Path = tmp_path_factory.mktemp("paying")
    with PagesStage(folder, day.town, pays=nodes) as running:
        yield running


@pytest.fixture(scope="module")
def alice(stage: PagesStage) -> Visitor:
    return Visitor(stage).signed_in(stage.token("read:own submit", ALDER))


def fields_of(page: Seen) -> dict[str, str]:
    """Return the hidden fields of the page's form."""
    return dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.html))


def signed(alice: Visitor, day: Everyday) -> dict[str, str]:
    """Return the form fields for a payment of 12.50, signed as by a browser wallet."""
    payer, payee = day.alice.account.hex(), day.bob.account.hex()
    page = alice.send("/pay", payer=payer, payee=payee, amount="12.50", asset="USD", id="rent")
    return signed_on(page, day)


def signed_on(page: Seen, day: Everyday) -> dict[str, str]:
    """Return the form fields of a signing page, with Alice's signature added."""
    assert page.status == 200, page.text
    typed = json.decode(unescape(re.findall(r'data-typed="([^"]+)"', page.html)[0]))
    message = encode_typed_data(full_message=typed)
    signature = Account.from_key(spend_key(day.alice.key).secret).sign_message(message).signature
    return fields_of(page) | {"signature": "0x" + bytes(signature).hex()}


def unknown(signed: Signed) -> OutcomeUnknown:
    return OutcomeUnknown("No final answer: waited 30 s", signed.reference)


def test_an_open_outcome_looks_open_and_is_asked_for_with_the_same_bytes(
    alice: Visitor, day: Everyday, nodes: Nodes
) -> None:
    nodes.says = [unknown, lambda _: Unreachable("No node answered."), lambda _: KeyError("a bug")]
    page = alice.post("/pay/send", signed(alice, day))
    for _ in range(3):
        assert page.status == 202
        assert "Your payment of 12.50 USD is not confirmed yet" in page.text
        assert "Do not pay it again." in page.text
        assert "No payment was made" not in page.text
        assert nodes.heard[-1].reference.id.hex() in page.text
        if nodes.says:
            page = alice.post("/pay/send", fields_of(page))
    assert len({each.raw for each in nodes.heard[-3:]}) == 1


def test_a_refused_payment_keeps_its_id_for_whoever_pays_again(
    alice: Visitor, day: Everyday, nodes: Nodes
) -> None:
    nodes.says = [NotTaken(RejectReason.OVERLOADED)]
    page = alice.post("/pay/send", signed(alice, day))
    assert (page.status, "The network did not accept this payment." in page.text) == (400, True)
    assert f'name="id" value="{nodes.heard[-1].reference.id.hex()}"' in page.html
    assert 'name="amount" required value="12.50"' in page.html


def request_of(day: Everyday, amount_minor: int = 0, ahead_s: int = 0) -> PaymentRequest:
    """Return a reusable payment request from Bob that is valid for a day, starting `ahead_s` from
    now.
    """
    terms, made_s = Terms.of(day.town.genesis), day.town.now_ms // 1_000 + ahead_s
    digester = Digester(Domain(terms.chain, terms.genesis_hash))
    said = day.bob.account, BIRCH, "Bob", day.town.now_ms // 1_000 + 10**7
    key = LocalSigner(spend_key(day.town.root(BIRCH).key).secret)
    badge = Badge(*said, (key.sign(badge_digest(digester, *said), None),))
    until_s = made_s + 86_400
    return PaymentRequest(
        1, terms.chain, badge, "USD", amount_minor, True, made_s, until_s, bytes(16), "order-1001"
    )


def test_a_request_that_was_not_taken_is_tried_again_as_that_request(
    alice: Visitor, day: Everyday, nodes: Nodes
) -> None:
    request, nodes.says = request_of(day), [NotTaken(RejectReason.OVERLOADED)]
    form = fields_of(alice.open("/pay")) | {"request": str(request), "amount": "12,50"}
    page = alice.post("/pay/request/sign", form | {"payer": day.alice.account.hex()})
    page = alice.post("/pay/send", signed_on(page, day))
    assert (page.status, 'action="/pay/request/sign"' in page.html) == (400, True)
    page = alice.post("/pay/request/sign", fields_of(page))
    first, again = (
        decode(nodes.heard[-1].raw),
        decode(bytes.fromhex(fields_of(page)["transaction"])),
    )
    assert (again.id, again.payload_root, again.amount_minor) == (
        first.id,
        request.commitment,
        1_250,
    )


@pytest.mark.parametrize(
    ("ahead_s", "said"), [(30 * 86_400, "is in the future"), (-2 * 86_400, "has expired")]
)
def test_a_request_of_another_time_is_not_signed(
    alice: Visitor, day: Everyday, ahead_s: int, said: str
) -> None:
    form = fields_of(alice.open("/pay")) | {"request": str(request_of(day, 1_250, ahead_s))}
    page = alice.post("/pay/request/sign", form | {"payer": day.alice.account.hex()})
    assert (page.status, said in page.text) == (400, True)


@pytest.mark.parametrize("path", ["/pay/request", "/pay/request/sign"])
@pytest.mark.parametrize(
    "error", [NotSent(RejectReason.BAD_SIGNATURE, "other keys"), Unreachable("too few members")]
)
def test_a_badge_that_the_nodes_do_not_confirm_is_neither_shown_nor_paid(
    alice: Visitor,
    day: Everyday,
    nodes: Nodes,
    monkeypatch: pytest.MonkeyPatch,
    path: str,
    error: Any,
) -> None:
    monkeypatch.setattr(nodes, "of_badges", error)
    form = fields_of(alice.open("/pay")) | {"request": str(request_of(day, 1_250))}
    page = alice.post(path, form | {"payer": day.alice.account.hex()})
    assert (page.status, getattr(error, "detail", error.sentence) in page.text) == (400, True)
    assert ("Bob" in page.html, "data-typed" in page.html) == (False, False)


def ask(alice: Visitor, day: Everyday, amount: str) -> Seen:
    badge = str(request_of(day).badge)
    return alice.send("/ask", badge=badge, amount=amount, asset="USD", reference="o-1", days="3")


@pytest.mark.parametrize(
    ("typed", "minor"),
    [("12.50", 1_250), (" 12,50 ", 1_250), ("1,250.75", 125_075), ("1.250,75", 125_075), ("", 0)],
)
def test_an_amount_is_asked_for_as_people_type_it(
    alice: Visitor, day: Everyday, typed: str, minor: int
) -> None:
    text = re.findall(r"TALLYSTICK:[A-Z2-7]+", ask(alice, day, typed).html)[0]
    assert PaymentRequest.read(text).amount_minor == minor


@pytest.mark.parametrize("typed", ["0", "0,00", "-5", "1,250", "1.250", "12.505", "1e3", "twelve"])
def test_an_amount_that_is_unclear_or_none_asks_for_nothing(
    alice: Visitor, day: Everyday, typed: str
) -> None:
    page = ask(alice, day, typed)
    assert (page.status, re.search(r"TALLYSTICK:[A-Z2-7]", page.html)) == (400, None)


def test_nobody_asks_with_a_badge_of_replaced_keys_but_without_nodes_he_may(
    alice: Visitor, day: Everyday, nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nodes, "of_badges", NotSent(RejectReason.BAD_SIGNATURE, "other keys"))
    assert ask(alice, day, "1.00").status == 400
    monkeypatch.setattr(nodes, "of_badges", Unreachable("too few members"))
    assert ask(alice, day, "1.00").status == 200


def test_what_never_left_was_not_paid(alice: Visitor, day: Everyday, nodes: Nodes) -> None:
    before = len(nodes.heard)
    page = alice.post("/pay/send", signed(alice, day) | {"signature": "0x12"})
    assert (page.status, "No payment was made by this attempt." in page.text) == (400, True)
    assert len(nodes.heard) == before


def test_an_asset_that_was_added_after_the_founding_is_offered_paid_and_found(
    tmp_path: Path,
) -> None:
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.raise_level()
    limits = tuple(NewLimit(rule, "BHD", 2, 50_000, 0, ZERO) for rule in (1, 4))
    town.seal(town.changes(assets=(NewAsset("BHD", CENTRAL, 10**9),), limits=limits))
    town.seal(town.issues(alice, 7_500, "BHD"))
    with PagesStage(tmp_path, town, pays=Nodes()) as stage:
        treasurer = Visitor(stage).signed_in(stage.token("read:own submit", ALDER))
        assert "<option>BHD</option>" in treasurer.open("/pay").html
        payer, payee = alice.account.hex(), bob.account.hex()
        page = treasurer.send("/pay", payer=payer, payee=payee, amount="1.25", asset="BHD")
        assert (page.status, "Pay 1.25" in page.text and "BHD" in page.text) == (200, True)
        found = treasurer.open("/payments?asset=BHD")
        assert ("7.500 BHD" in found.text, "Unknown asset" in found.text) == (True, False)


def test_a_form_that_is_sent_again_pays_under_the_same_id(alice: Visitor, day: Everyday) -> None:
    form = {"payer": day.alice.account.hex(), "payee": day.bob.account.hex(), "asset": "USD"}
    form["occasion"] = fields_of(alice.open("/pay"))["occasion"]

    def id_signed(**said: str) -> str:
        page = alice.send("/pay", **form | said)
        assert page.status == 200, page.text
        return str(decode(bytes.fromhex(fields_of(page)["transaction"])).id.hex())

    assert id_signed(amount="12.50") == id_signed(amount="12.5")
    assert id_signed(amount="12.50") != id_signed(amount="12.51")
    another_form = fields_of(alice.open("/pay"))["occasion"]
    assert id_signed(amount="12.50") != id_signed(amount="12.50", occasion=another_form)


def test_a_card_number_is_no_reference_but_one_that_was_paid_before_is_found(
    tmp_path: Path,
) -> None:
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 5_000, "USD"))
    town.seal(town.pays(alice, bob, 1_250, "USD", id_of("4111 1111 1111 1111")))
    with PagesStage(tmp_path, town, pays=Nodes()) as stage:
        visitor = Visitor(stage).signed_in(stage.token("read:own submit", ALDER))
        form = {"payer": alice.account.hex(), "payee": bob.account.hex(), "asset": "USD"}
        page = visitor.send("/pay", **form, amount="12.50", id="5555 5555 5555 4444")
        assert (page.status, "payment card number (…4444)" in page.text) == (400, True)
        assert "5555" not in re.sub(r"\b[0-9a-f]{64}\b", "", page.html)  # ignore random hex tokens
        answer = visitor.send("/pay", **form, amount="12.50", id="4111 1111 1111 1111")
        assert "You already made this payment" in visitor.open(answer.headers["location"]).text


def test_whoever_pays_again_under_an_old_reference_sees_the_first_payment(tmp_path: Path) -> None:
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 5_000, "USD"))
    town.seal(town.pays(alice, bob, 1_250, "USD", id_of("rent")))
    with PagesStage(tmp_path, town, pays=Nodes()) as stage:
        visitor = Visitor(stage).signed_in(stage.token("read:own submit", ALDER))
        form = {"payer": alice.account.hex(), "payee": bob.account.hex(), "asset": "USD"}
        answer = visitor.send("/pay", **form, amount="12.50", id="rent")
        page = visitor.open(answer.headers["location"])
        assert "You already made this payment. It was not paid a second time." in page.text
        page = visitor.send("/pay", **form, amount="12.51", id="rent")
        assert (page.status, "This reference is already used by payment" in page.text) == (
            400,
            True,
        )


def test_manual_capture_is_refused_below_its_protocol_level(alice: Visitor, day: Everyday) -> None:
    fields = {"badge": str(request_of(day).badge), "amount": "1", "asset": "USD", "days": "3"}
    page = alice.send("/ask", reference="o-1", capture="manual", capture_days="7", **fields)
    assert "require protocol level 5, but the network is at level" in page.text
    assert "TALLYSTICK:" not in page.text.replace(fields["badge"], "")
