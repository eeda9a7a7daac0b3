"""A signer produces the same signatures as an Ethereum wallet and never exposes its secret key."""

import copy
from dataclasses import dataclass

import pytest

from tallystick import NetworkFile, Wallet
from tallystick.errors import NotSent
from tallystick.network.wire.eip712 import build_typed_data
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.keys import SECP256K1_ORDER, is_low_s, verify_spend_signature
from tallystick.network.wire.transactions import Issue, OpenAccount, Transaction, Transfer
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core import approvals, tx_builder
from tallystick.wallet.keys.signers import LocalSigner
from tests.unit.wallet.networks import NOW_MS, small_network

NETWORK = small_network()
SECRET = bytes([1]) * 32
SIGNER = LocalSigner(SECRET)
ID = PaymentId(bytes(range(32)))


def sample_transactions() -> tuple[Transfer, Issue, OpenAccount]:
    terms, (issuer, payer, creditor) = NETWORK.terms, NETWORK.accounts
    return (
        tx_builder.transfer(
            terms,
            account=payer,
            creditor=creditor,
            amount="4.00",
            asset="USD",
            id=ID,
            now_ms=NOW_MS,
            settle_by_ms=NOW_MS + 1,
        ),
        tx_builder.build_issue(
            terms, account=issuer, creditor=payer, amount="7", asset="JPY", id=ID, now_ms=NOW_MS
        ),
        tx_builder.build_open_account(
            terms,
            account=payer,
            keys=[SIGNER.key],
            threshold=1,
            tier=2,
            seed=bytes(range(16)),
            id=ID,
            now_ms=NOW_MS,
        ),
    )


@pytest.mark.parametrize("transaction", sample_transactions(), ids=lambda each: type(each).__name__)
def test_signatures_are_compatible_with_eth_account(
    transaction: Transaction,
) -> None:
    from eth_account import Account
    from eth_account.messages import encode_typed_data

    document = build_typed_data(NETWORK.digester.domain, transaction)
    eth_signed = Account.sign_typed_data(SECRET, full_message=document)
    digest = NETWORK.digester.digest(transaction)
    assert eth_signed.message_hash == digest
    assert verify_spend_signature(SIGNER.key, digest, bytes(eth_signed.signature)[:64])

    signature = SIGNER.sign(digest, transaction)
    assert signature == bytes(eth_signed.signature)[:64]  # RFC 6979: the same nonce
    message = encode_typed_data(full_message=document)
    recovered = {
        Account.recover_message(message, signature=signature + bytes([v])).lower() for v in (27, 28)
    }
    assert "0x" + SIGNER.address in recovered


def test_signatures_are_low_s_and_64_bytes() -> None:
    payment = sample_transactions()[0]
    for number in range(1, 40):
        signer = LocalSigner(bytes([number]) * 32)
        signed = approvals.sign_transaction(payment, NETWORK.digester.digest(payment), signer)
        (witness,) = signed.witnesses
        assert is_low_s(witness.signature)
        assert verify_spend_signature(
            signer.key, NETWORK.digester.digest(signed), witness.signature
        )


@dataclass
class HighSSigner:
    """Signs like a key service that returns the upper of the two valid values of s."""

    signer: LocalSigner
    key: bytes

    def sign(self, digest: bytes, transaction: object) -> bytes:
        signature = self.signer.sign(digest)
        return signature[:32] + (SECP256K1_ORDER - int.from_bytes(signature[32:])).to_bytes(32)


def bank_wallet(signer: HighSSigner) -> Wallet:
    return Wallet(NetworkFile("small", NETWORK.genesis, ()), signer, now_ms=lambda: NOW_MS)


def test_high_s_signer_produces_valid_credentials_and_payments() -> None:
    key = NETWORK.signers[1]
    bank = bank_wallet(HighSSigner(key, key.key))
    shares = {bank.account: "1.00", NETWORK.accounts[2]: "3.00"}
    badge = bank.sign_payee_credential(bank.account, "Harbour Bakery")
    for request in (
        bank.request("4.00", "USD", "order-1", badge=badge),
        bank.request("4.00", "USD", "order-2", split=shares),
    ):
        assert bank.read_request(str(request)) == request
    (witness,) = decode(bank.sign(sample_transactions()[0]).raw).witnesses
    assert is_low_s(witness.signature)


def test_credential_with_invalid_signature_is_not_issued() -> None:
    bank = bank_wallet(HighSSigner(LocalSigner.generate(), NETWORK.signers[1].key))
    with pytest.raises(NotSent, match="the signer returned an invalid signature"):
        bank.sign_payee_credential(bank.account, "Harbour Bakery")


def test_repr_hides_secret() -> None:
    text = repr(SIGNER) + str(SIGNER) + f"{SIGNER!r}"
    assert SECRET.hex() not in text
    assert "redacted" in text
    assert SIGNER.key.hex() in text


def test_signer_cannot_be_copied_or_pickled() -> None:
    with pytest.raises(TypeError, match="cannot be pickled"):
        copy.copy(SIGNER)
    assert not hasattr(SIGNER, "__dict__")


def test_generated_keys_differ() -> None:
    assert LocalSigner.generate().key != LocalSigner.generate().key
