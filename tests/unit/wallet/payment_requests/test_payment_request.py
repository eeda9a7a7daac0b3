"""Payment requests: what the payer can verify, and what the payee learns from the resulting
payment.
"""

import textwrap
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

import pytest
from msgspec import structs

from tallystick.network.wire.ids import PaymentId
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.payee_credential import PayeeCredential
from tallystick.wallet.core.payment_request import PaymentRequest, RequestVerdict, amount_to_pay
from tallystick.wallet.errors import BadFile, NotSent
from tallystick.wallet.history.entries import Entry
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.transport.network_file import EndpointEntry, NetworkFile
from tests.unit.wallet.networks import NOW_MS, small_network

NETWORK = small_network()
CENTRAL_BANK, BANK_A, BANK_B = range(3)
SHOP = bytes([7]) * 20


def build_wallet(bank: int, account: bytes | None = None, now_ms: int = NOW_MS) -> Wallet:
    endpoint = EndpointEntry("node-0", "https://127.0.0.1:1", "00" * 32)
    network_file = NetworkFile("small", NETWORK.genesis, (endpoint,))
    return Wallet(network_file, NETWORK.signers[bank], account, now_ms=lambda: now_ms)


def build_entry(asked: PaymentRequest, amount: str, **overrides: Any) -> Entry:
    """Return an incoming payment that refers to this request."""
    fields = {
        "place": "20-1",
        "time_ms": NOW_MS + 1,
        "account": asked.payee,
        "counterparty": NETWORK.accounts[BANK_A],
        "bank": "bank-a",
        "asset": "USD",
        "amount": Decimal(amount),
        "moved": Decimal(amount),
        "balance": Decimal(amount),
        "status": "settled",
        "reason": "",
        "advice": "",
        "id": PaymentId(bytes(32)),
        "reference": "",
        "request": asked.commitment,
    }
    return Entry(**(fields | overrides))


def test_request_round_trips_as_short_text() -> None:
    request = build_wallet(BANK_B).request("12.50", "USD", "order-1001")
    text = str(request)
    assert text.startswith("TALLYSTICK:")
    assert len(text) < 320
    parsed = build_wallet(BANK_A).read_request(text)
    assert (parsed.name, parsed.reference, parsed.amount_minor, parsed.asset) == (
        "bank-b",
        "order-1001",
        1250,
        "USD",
    )
    assert parsed.payee == NETWORK.accounts[BANK_B]


TRANSMISSION_FORMS: dict[str, Callable[[str], str]] = {
    "small letters": str.lower,
    "a link": "https://books.example/pay#{}".format,
    "a link that was written out": lambda text: "https://b.example/pay#" + text.replace(":", "%3A"),
    "a mail's lines": lambda text: "\n".join(text[at : at + 60] for at in range(0, len(text), 60)),
    "words around it": "Please pay {} until Friday".format,
    "invisible characters": lambda text: text[:40] + "\u200b" + text[40:] + "\ufeff",
}


@pytest.mark.parametrize("way", TRANSMISSION_FORMS)
def test_request_is_parsed_from_links_and_messages(way: str) -> None:
    request = build_wallet(BANK_B).request("12.50", "USD", "Bestellung Nr. 5 für Müller")
    assert PaymentRequest.read(TRANSMISSION_FORMS[way](str(request))) == request


def test_mistyped_or_truncated_request_is_refused() -> None:
    text = str(build_wallet(BANK_B).request("12.50", "USD", "order-1001"))
    for offset in range(len("TALLYSTICK:"), len(text)):
        replacement = "B" if text[offset] == "A" else "A"
        with pytest.raises(NotSent, match=r"missing or mistyped"):
            PaymentRequest.read(text[:offset] + replacement + text[offset + 1 :])
    for end in range(len("TALLYSTICK:") + 1, len(text)):
        with pytest.raises(NotSent):
            PaymentRequest.read(text[:end])
    for garbage in ("", "12.50 USD", "TALLYSTICK:", "A" * 5_000):
        with pytest.raises(NotSent):
            PaymentRequest.read(garbage)


def test_request_with_forged_credential_is_refused() -> None:
    bank, payer = build_wallet(BANK_B), build_wallet(BANK_A)
    badge = bank.sign_payee_credential(SHOP, "Corner Shop")
    request = build_wallet(BANK_B, SHOP).request("12.50", "USD", "order-1001", badge=str(badge))
    assert payer.read_request(str(request)).name == "Corner Shop"

    attacker_key = LocalSigner.generate()
    redirected = structs.replace(badge, account=NETWORK.accounts[CENTRAL_BANK])
    forged = structs.replace(redirected, signatures=(attacker_key.sign(bytes(32)),))  # type: ignore[arg-type]
    wrong_bank = structs.replace(badge, bank=2)
    for forged_badge in (
        redirected,
        forged,
        wrong_bank,
        structs.replace(badge, name="Corner Shop "),
    ):
        with pytest.raises(NotSent):
            payer.read_request(structs.replace(request, badge=forged_badge))


def test_customer_request_requires_valid_credential() -> None:
    shop = build_wallet(BANK_B, SHOP)
    shop.signer = LocalSigner.generate()
    with pytest.raises(BadFile, match="needs a badge"):
        shop.request("12.50", "USD", "order-1001")
    badge = build_wallet(BANK_B).sign_payee_credential(
        SHOP, "Corner Shop", until=timedelta(days=10)
    )
    assert shop.request("1.00", "USD", "x", badge=badge).until_s == badge.until_s
    with pytest.raises(NotSent, match="expires before the request"):
        shop.request("1.00", "USD", "x", badge=badge, until=timedelta(days=11))
    with pytest.raises(NotSent, match="belongs to another account"):
        build_wallet(BANK_B).request("1.00", "USD", "x", badge=badge)
    with pytest.raises(BadFile, match="only a bank"):
        shop.sign_payee_credential(SHOP, "Somebody")


def test_request_is_readable_after_credential_expires() -> None:
    request = build_wallet(BANK_B).request("12.50", "USD", "order-1001")
    later_ms = NOW_MS + 400 * 86_400_000
    assert build_wallet(BANK_A, now_ms=later_ms).read_request(str(request)) == request


@pytest.mark.control(
    "GDPR 5(1)(c)",
    "a payment's purpose stays off the ledger, which stores only a pseudorandom reference",
)
def test_commitment_is_random_and_hides_reference() -> None:
    shop = build_wallet(BANK_B)
    first, second = (shop.request("12.50", "USD", "order-1001") for _ in range(2))
    assert first.commitment != second.commitment
    assert b"order" not in first.commitment
    renewed = structs.replace(first, badge=structs.replace(first.badge, name="other words"))
    assert renewed.commitment == first.commitment


def test_attempt_ids_are_deterministic_and_distinct() -> None:
    request = build_wallet(BANK_B).request("12.50", "USD", "order-1001")
    parsed = PaymentRequest.read(str(request))
    anna, ben = bytes([1]) * 20, bytes([2]) * 20
    assert request.attempt(anna, 0) == parsed.attempt(anna, 0)
    ids = {request.attempt(payer, number) for payer in (anna, ben) for number in range(3)}
    assert len(ids) == 6


def test_incoming_payment_is_classified_against_request() -> None:
    request = build_wallet(BANK_B).request("12.50", "USD", "order-1001")
    assert request.verdict(build_entry(request, "12.50")) == "paid"
    assert request.verdict(build_entry(request, "12.50"), paid_by="20-1") == "paid"
    assert request.verdict(build_entry(request, "12.50"), paid_by="19-0") == "paid twice"
    assert request.verdict(build_entry(request, "12.49")) == "too little"
    assert request.verdict(build_entry(request, "12.51")) == "too much"
    assert (
        request.verdict(build_entry(request, "12.50", time_ms=request.until_ms + 1)) == "too late"
    )
    assert request.verdict(build_entry(request, "12.50", asset="EUR")) == "wrong asset"
    assert request.verdict(build_entry(request, "12.50", request=b"")) == "another request"


def test_donation_accepts_any_amount_repeatedly() -> None:
    request = build_wallet(BANK_B).request(None, "USD", "new-roof", several=True)
    assert request.verdict(build_entry(request, "5.00"), paid_by="19-0") == "paid"
    assert amount_to_pay(request, "5.00", {"USD": 2}) == 500
    with pytest.raises(NotSent, match="specify how much"):
        amount_to_pay(request, None, {"USD": 2})
    fixed = build_wallet(BANK_B).request("12.50", "USD", "order-1001")
    assert amount_to_pay(fixed, "12.50", {"USD": 2}) == amount_to_pay(fixed, None, {"USD": 2})
    with pytest.raises(NotSent, match=r"asks for 12\.50 USD"):
        amount_to_pay(fixed, "12.00", {"USD": 2})


@pytest.mark.control("PCI 3.2.1", "payment requests that contain a card number cannot be created")
def test_request_with_card_number_can_be_read_but_not_created() -> None:
    shop = build_wallet(BANK_B)
    with pytest.raises(NotSent, match="payment card number"):
        shop.request("12.50", "USD", "card 4111111111111111")
    with pytest.raises(NotSent, match="payment card number"):
        shop.sign_payee_credential(shop.account, "4111111111111111")
    earlier = structs.replace(shop.request("12.50", "USD", "order"), reference="4111111111111111")
    assert PaymentRequest.read(str(earlier)).reference == "4111111111111111"


@pytest.mark.parametrize("reference", ["", " order", "a\nb", "a\u202eb", "x" * 141, 7])
def test_invalid_reference_is_refused(reference: Any) -> None:
    with pytest.raises(NotSent):
        build_wallet(BANK_B).request("12.50", "USD", reference)


def test_longest_request_fits_link_and_qr_code() -> None:
    request = build_wallet(BANK_B).request("92233720368547758.07", "USD", "ü" * 140)
    assert PaymentRequest.read(request.link("https://books.example")) == request
    assert request.svg().startswith("<svg")
    assert request.png("https://books.example").startswith(b"\x89PNG")


def test_adding_credential_signature_requires_same_contents() -> None:
    now = datetime.fromtimestamp(NOW_MS / 1_000, UTC)
    bank = build_wallet(BANK_B)
    first = bank.sign_payee_credential(SHOP, "Corner Shop", until=now + timedelta(days=1))
    assert bank.sign_payee_credential(SHOP, "Corner Shop", add_to=str(first)) == first
    with pytest.raises(NotSent, match="have different contents"):
        bank.sign_payee_credential(SHOP, "Corner Shops", add_to=first)
    assert PayeeCredential.read(str(first)) == first


def test_credential_digest_matches_eip712() -> None:
    """The payee credential uses an EIP-712 digest, so hardware and browser wallets can sign it."""
    from eth_account.messages import encode_typed_data
    from sha3 import keccak_256

    hash_ = NETWORK.terms.genesis_hash
    badge_fields = (
        ("account", "address"),
        ("bank", "uint32"),
        ("name", "string"),
        ("untilMs", "uint64"),
    )
    domain = (
        ("name", "string"),
        ("version", "string"),
        ("chainId", "uint256"),
        ("salt", "bytes32"),
    )
    signable = encode_typed_data(
        full_message={
            "types": {
                "EIP712Domain": [{"name": name, "type": kind} for name, kind in domain],
                "Badge": [{"name": name, "type": kind} for name, kind in badge_fields],
            },
            "primaryType": "Badge",
            "domain": {
                "name": "Tallystick",
                "version": "1",
                "chainId": NETWORK.terms.chain,
                "salt": hash_,
            },
            "message": {"account": SHOP, "bank": 3, "name": "Café", "untilMs": 5_000},
        }
    )
    digest = keccak_256(b"\x19" + signable.version + signable.header + signable.body).digest()
    assert NETWORK.digester.payee_credential_digest(SHOP, 3, "Café", 5_000) == digest


@pytest.mark.parametrize("width", [7, 40, 72, 1_000])
@pytest.mark.parametrize("marker", ["", "> ", ">> ", "> > ", "| "])
@pytest.mark.parametrize("after", ["", " Thanks", "\n\nBest regards\nAnna", "\nBye 2"])
def test_request_is_parsed_from_wrapped_or_quoted_mail(width: int, marker: str, after: str) -> None:
    request = build_wallet(BANK_B).request("12.50", "USD", "order-1001")
    lines = ["Please pay", *textwrap.wrap(str(request), width)]
    mail = textwrap.indent("\r\n".join(lines) + after, marker)
    assert PaymentRequest.read(mail) == request
    with pytest.raises(NotSent, match="missing or mistyped"):
        PaymentRequest.read(textwrap.indent("\n".join(lines)[:-3] + after, marker))


def test_only_paid_verdict_is_truthy() -> None:
    assert [verdict for verdict in RequestVerdict if verdict] == [RequestVerdict.PAID]


@pytest.mark.parametrize("status", ["rejected", "expired", "held", "unknown", "reversed"])
def test_unsettled_entry_does_not_pay_request(status: str) -> None:
    request = build_wallet(BANK_B).request("12.50", "USD", "order-1001")
    assert request.verdict(build_entry(request, "12.50", status=status)) == "not settled"
