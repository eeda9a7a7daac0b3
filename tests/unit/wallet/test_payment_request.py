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
from tallystick.wallet.core.payee_credential import Badge
from tallystick.wallet.core.payment_request import PaymentRequest, RequestVerdict, amount_to_pay
from tallystick.wallet.errors import BadFile, NotSent
from tallystick.wallet.history.entries import Entry
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.transport.network_file import EndpointEntry, NetworkFile
from tests.unit.wallet.networks import NOW_MS, small_network

NETWORK = small_network()
CENTRAL_BANK, BANK_A, BANK_B = range(3)
SHOP = bytes([7]) * 20


def wallet_of(bank: int, account: bytes | None = None, now_ms: int = NOW_MS) -> Wallet:
    endpoint = EndpointEntry("node-0", "https://127.0.0.1:1", "00" * 32)
    file = NetworkFile("small", NETWORK.genesis, (endpoint,))
    return Wallet(file, NETWORK.signers[bank], account, now_ms=lambda: now_ms)


def payment(asked: PaymentRequest, amount: str, **other: Any) -> Entry:
    """Return an incoming payment that refers to this request."""
    told = {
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
    return Entry(**(told | other))


def test_a_request_is_one_short_text_that_says_who_asks_for_what() -> None:
    asked = wallet_of(BANK_B).request("12.50", "USD", "order-1001")
    text = str(asked)
    assert text.startswith("TALLYSTICK:")
    assert len(text) < 320
    read = wallet_of(BANK_A).read_request(text)
    assert (read.name, read.reference, read.amount_minor, read.asset) == ("bank-b", "order-1001", 1250, "USD")  # fmt: skip
    assert read.payee == NETWORK.accounts[BANK_B]


WAYS: dict[str, Callable[[str], str]] = {
    "small letters": str.lower,
    "a link": "https://books.example/pay#{}".format,
    "a link that was written out": lambda text: "https://b.example/pay#" + text.replace(":", "%3A"),
    "a mail's lines": lambda text: "\n".join(text[at : at + 60] for at in range(0, len(text), 60)),
    "words around it": "Please pay {} until Friday".format,
    "invisible characters": lambda text: text[:40] + "\u200b" + text[40:] + "\ufeff",
}


@pytest.mark.parametrize("way", WAYS)
def test_it_is_read_however_it_arrives(way: str) -> None:
    asked = wallet_of(BANK_B).request("12.50", "USD", "Bestellung Nr. 5 für Müller")
    assert PaymentRequest.read(WAYS[way](str(asked))) == asked


def test_a_mistyped_or_shortened_text_is_refused_whole() -> None:
    text = str(wallet_of(BANK_B).request("12.50", "USD", "order-1001"))
    for at in range(len("TALLYSTICK:"), len(text)):
        other = "B" if text[at] == "A" else "A"
        with pytest.raises(NotSent, match=r"missing or mistyped"):
            PaymentRequest.read(text[:at] + other + text[at + 1 :])
    for end in range(len("TALLYSTICK:") + 1, len(text)):
        with pytest.raises(NotSent):
            PaymentRequest.read(text[:end])
    for nonsense in ("", "12.50 USD", "TALLYSTICK:", "A" * 5_000):
        with pytest.raises(NotSent):
            PaymentRequest.read(nonsense)


def test_a_thief_who_puts_his_account_into_the_shops_request_is_paid_nothing() -> None:
    bank, payer = wallet_of(BANK_B), wallet_of(BANK_A)
    badge = bank.sign_badge(SHOP, "Corner Shop")
    asked = wallet_of(BANK_B, SHOP).request("12.50", "USD", "order-1001", badge=str(badge))
    assert payer.read_request(str(asked)).name == "Corner Shop"

    own_key = LocalSigner.generate()
    renamed = structs.replace(badge, account=NETWORK.accounts[CENTRAL_BANK])
    forged = structs.replace(renamed, signatures=(own_key.sign(bytes(32)),))  # type: ignore[arg-type]
    of_another_bank = structs.replace(badge, bank=2)
    for fake in (renamed, forged, of_another_bank, structs.replace(badge, name="Corner Shop ")):
        with pytest.raises(NotSent):
            payer.read_request(structs.replace(asked, badge=fake))


def test_a_customer_of_a_bank_asks_with_its_badge_and_not_without() -> None:
    shop = wallet_of(BANK_B, SHOP)
    shop.signer = LocalSigner.generate()
    with pytest.raises(BadFile, match="needs a badge"):
        shop.request("12.50", "USD", "order-1001")
    badge = wallet_of(BANK_B).sign_badge(SHOP, "Corner Shop", until=timedelta(days=10))
    assert shop.request("1.00", "USD", "x", badge=badge).until_s == badge.until_s
    with pytest.raises(NotSent, match="expires before the request"):
        shop.request("1.00", "USD", "x", badge=badge, until=timedelta(days=11))
    with pytest.raises(NotSent, match="belongs to another account"):
        wallet_of(BANK_B).request("1.00", "USD", "x", badge=badge)
    with pytest.raises(BadFile, match="only a bank"):
        shop.sign_badge(SHOP, "Somebody")


def test_who_repeats_a_payment_long_after_the_badge_has_ended_still_reads_the_request() -> None:
    asked = wallet_of(BANK_B).request("12.50", "USD", "order-1001")
    later_ms = NOW_MS + 400 * 86_400_000
    assert wallet_of(BANK_A, now_ms=later_ms).read_request(str(asked)) == asked


@pytest.mark.control(
    "GDPR 5(1)(c)",
    "a payment's purpose stays off the ledger, which stores only a pseudorandom reference",
)
def test_two_requests_for_the_same_order_have_nothing_in_common_on_the_ledger() -> None:
    shop = wallet_of(BANK_B)
    one, two = (shop.request("12.50", "USD", "order-1001") for _ in range(2))
    assert one.commitment != two.commitment
    assert b"order" not in one.commitment
    renewed = structs.replace(one, badge=structs.replace(one.badge, name="other words"))
    assert renewed.commitment == one.commitment


def test_every_process_of_a_payer_makes_the_same_attempts() -> None:
    asked = wallet_of(BANK_B).request("12.50", "USD", "order-1001")
    again = PaymentRequest.read(str(asked))
    anna, ben = bytes([1]) * 20, bytes([2]) * 20
    assert asked.attempt(anna, 0) == again.attempt(anna, 0)
    ids = {asked.attempt(who, number) for who in (anna, ben) for number in range(3)}
    assert len(ids) == 6


def test_the_payee_hears_what_a_payment_means() -> None:
    asked = wallet_of(BANK_B).request("12.50", "USD", "order-1001")
    assert asked.verdict(payment(asked, "12.50")) == "paid"
    assert asked.verdict(payment(asked, "12.50"), paid_by="20-1") == "paid"
    assert asked.verdict(payment(asked, "12.50"), paid_by="19-0") == "paid twice"
    assert asked.verdict(payment(asked, "12.49")) == "too little"
    assert asked.verdict(payment(asked, "12.51")) == "too much"
    assert asked.verdict(payment(asked, "12.50", time_ms=asked.until_ms + 1)) == "too late"
    assert asked.verdict(payment(asked, "12.50", asset="EUR")) == "wrong asset"
    assert asked.verdict(payment(asked, "12.50", request=b"")) == "another request"


def test_a_donation_takes_any_amount_as_often_as_somebody_gives() -> None:
    asked = wallet_of(BANK_B).request(None, "USD", "new-roof", several=True)
    assert asked.verdict(payment(asked, "5.00"), paid_by="19-0") == "paid"
    assert amount_to_pay(asked, "5.00", {"USD": 2}) == 500
    with pytest.raises(NotSent, match="specify how much"):
        amount_to_pay(asked, None, {"USD": 2})
    fixed = wallet_of(BANK_B).request("12.50", "USD", "order-1001")
    assert amount_to_pay(fixed, "12.50", {"USD": 2}) == amount_to_pay(fixed, None, {"USD": 2})
    with pytest.raises(NotSent, match=r"asks for 12\.50 USD"):
        amount_to_pay(fixed, "12.00", {"USD": 2})


@pytest.mark.control("PCI 3.2.1", "payment requests that contain a card number cannot be created")
def test_a_request_with_a_card_number_is_not_made_but_an_earlier_one_is_read() -> None:
    shop = wallet_of(BANK_B)
    with pytest.raises(NotSent, match="payment card number"):
        shop.request("12.50", "USD", "card 4111111111111111")
    with pytest.raises(NotSent, match="payment card number"):
        shop.sign_badge(shop.account, "4111111111111111")
    earlier = structs.replace(shop.request("12.50", "USD", "order"), reference="4111111111111111")
    assert PaymentRequest.read(str(earlier)).reference == "4111111111111111"


@pytest.mark.parametrize("reference", ["", " order", "a\nb", "a\u202eb", "x" * 141, 7])
def test_a_reference_that_nobody_could_read_is_refused(reference: Any) -> None:
    with pytest.raises(NotSent):
        wallet_of(BANK_B).request("12.50", "USD", reference)


def test_the_longest_request_still_fits_its_text_and_a_qr_code() -> None:
    asked = wallet_of(BANK_B).request("92233720368547758.07", "USD", "ü" * 140)
    assert PaymentRequest.read(asked.link("https://books.example")) == asked
    assert asked.svg().startswith("<svg")
    assert asked.png("https://books.example").startswith(b"\x89PNG")


def test_a_bank_with_two_keys_signs_a_badge_twice() -> None:
    now = datetime.fromtimestamp(NOW_MS / 1_000, UTC)
    bank = wallet_of(BANK_B)
    first = bank.sign_badge(SHOP, "Corner Shop", until=now + timedelta(days=1))
    assert bank.sign_badge(SHOP, "Corner Shop", add_to=str(first)) == first
    with pytest.raises(NotSent, match="have different contents"):
        bank.sign_badge(SHOP, "Corner Shops", add_to=first)
    assert Badge.read(str(first)) == first


def test_what_is_signed_is_the_same_for_any_wallet_of_ethereums() -> None:
    """The payee credential uses an EIP-712 digest, so hardware and browser wallets can sign it."""
    from eth_account.messages import encode_typed_data
    from sha3 import keccak_256

    hash_ = NETWORK.terms.genesis_hash
    names = (("account", "address"), ("bank", "uint32"), ("name", "string"), ("untilMs", "uint64"))
    domain = (
        ("name", "string"),
        ("version", "string"),
        ("chainId", "uint256"),
        ("salt", "bytes32"),
    )
    made = encode_typed_data(
        full_message={
            "types": {
                "EIP712Domain": [{"name": name, "type": kind} for name, kind in domain],
                "Badge": [{"name": name, "type": kind} for name, kind in names],
            },
            "primaryType": "Badge",
            "domain": {"name": "Tallystick", "version": "1", "chainId": NETWORK.terms.chain, "salt": hash_},
            "message": {"account": SHOP, "bank": 3, "name": "Café", "untilMs": 5_000},
        }
    )  # fmt: skip
    digest = keccak_256(b"\x19" + made.version + made.header + made.body).digest()
    assert NETWORK.digester.badge(SHOP, 3, "Café", 5_000) == digest


@pytest.mark.parametrize("width", [7, 40, 72, 1_000])
@pytest.mark.parametrize("marker", ["", "> ", ">> ", "> > ", "| "])
@pytest.mark.parametrize("after", ["", " Thanks", "\n\nBest regards\nAnna", "\nBye 2"])
def test_a_request_is_read_from_a_wrapped_or_quoted_mail(
    width: int, marker: str, after: str
) -> None:
    asked = wallet_of(BANK_B).request("12.50", "USD", "order-1001")
    lines = ["Please pay", *textwrap.wrap(str(asked), width)]
    mail = textwrap.indent("\r\n".join(lines) + after, marker)
    assert PaymentRequest.read(mail) == asked
    with pytest.raises(NotSent, match="missing or mistyped"):
        PaymentRequest.read(textwrap.indent("\n".join(lines)[:-3] + after, marker))


def test_only_the_verdict_paid_is_true() -> None:
    assert [each for each in RequestVerdict if each] == [RequestVerdict.PAID]


@pytest.mark.parametrize("status", ["rejected", "expired", "held", "unknown", "reversed"])
def test_an_entry_that_is_not_settled_pays_no_request(status: str) -> None:
    asked = wallet_of(BANK_B).request("12.50", "USD", "order-1001")
    assert asked.verdict(payment(asked, "12.50", status=status)) == "not settled"
