"""Multi-party approval: each approver adds a signature to a file, and every file is verified."""

import msgspec
import pytest

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import PaymentId, TxDigest
from tallystick.network.wire.keys import SECP256K1_ORDER, verify_spend_signature
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.wallet.core import approvals, tx_builder
from tallystick.wallet.core.approvals import Approval
from tallystick.wallet.keys.signers import LocalSigner
from tests.unit.wallet.networks import NOW_MS, small_network

NETWORK = small_network()
ANNA, BEN, CLEO = (LocalSigner(bytes([number]) * 32) for number in (11, 12, 13))
OUTSIDER = LocalSigner(bytes([14]) * 32)
KEYS = (ANNA.key, BEN.key, CLEO.key)


def new_approval(amount: str = "4.00") -> Approval:
    payment = tx_builder.transfer(
        NETWORK.terms,
        account=NETWORK.accounts[1],
        creditor=NETWORK.accounts[2],
        amount=amount,
        asset="USD",
        id=PaymentId(bytes(32)),
        now_ms=NOW_MS,
    )
    return approvals.create_approval(payment, NETWORK.digester, KEYS, 2)


def test_two_of_three_signatures_complete_approval_and_are_sorted_by_key() -> None:
    approval = approvals.sign(new_approval(), CLEO)
    assert approval.missing == 1
    with pytest.raises(Refused) as exc_info:
        approvals.build_signed_transaction(approval)
    assert exc_info.value.reason is RejectReason.NO_SIGNATURE
    transaction = approvals.build_signed_transaction(approvals.sign(approval, ANNA))
    keys = [witness.key for witness in transaction.witnesses]
    assert keys == sorted([ANNA.key, CLEO.key])
    assert all(
        verify_spend_signature(signature.key, approval.digest, signature.signature)
        for signature in transaction.witnesses
    )


class HighSSigner:
    """A signer that always returns high-S signatures, as cloud key services do half of the time."""

    def __init__(self, inner: LocalSigner) -> None:
        self.inner, self.key = inner, inner.key

    def sign(self, digest: TxDigest, transaction: Transaction) -> bytes:
        signature = self.inner.sign(digest, transaction)
        high_s = (SECP256K1_ORDER - int.from_bytes(signature[32:], "big")).to_bytes(32, "big")
        return signature[:32] + high_s


def test_high_s_signatures_are_normalized() -> None:
    approval = new_approval()
    assert approvals.sign(approval, HighSSigner(ANNA)) == approvals.sign(approval, ANNA)
    signed = approvals.sign_transaction(approval.transaction, approval.digest, HighSSigner(BEN))
    assert signed == approvals.sign_transaction(approval.transaction, approval.digest, BEN)


def test_malformed_signature_is_refused() -> None:
    for malformed in (b"", b"\xff" * 63, b"\xff" * 64, b"\xff" * 65):
        with pytest.raises(Refused) as exc_info:
            approvals.add_signature(new_approval(), ANNA.key, malformed)
        assert exc_info.value.reason is RejectReason.BAD_SIGNATURE


def test_same_approver_counts_once() -> None:
    assert approvals.sign(approvals.sign(new_approval(), BEN), BEN).missing == 1


def test_excess_signature_is_omitted() -> None:
    approval = new_approval()
    for signer in (ANNA, BEN, CLEO):
        approval = approvals.sign(approval, signer)
    assert len(approvals.build_signed_transaction(approval).witnesses) == 2


def test_unknown_key_cannot_approve() -> None:
    with pytest.raises(Refused) as exc_info:
        approvals.sign(new_approval(), OUTSIDER)
    assert exc_info.value.reason is RejectReason.WRONG_KEYS


def test_parallel_approvals_merge_only_for_same_payment() -> None:
    by_anna, by_ben = approvals.sign(new_approval(), ANNA), approvals.sign(new_approval(), BEN)
    assert approvals.merge(by_anna, by_ben).is_complete
    with pytest.raises(Refused):
        approvals.merge(by_anna, approvals.sign(new_approval("5.00"), BEN))


def test_approval_file_round_trips() -> None:
    approval = approvals.sign(new_approval(), BEN)
    assert approvals.from_bytes(approvals.to_bytes(approval), NETWORK.digester) == approval


def test_file_with_changed_amount_is_refused() -> None:
    larger = new_approval("5.00")
    forged = msgspec.structs.replace(
        approvals.build_signed_transaction(
            approvals.sign(approvals.sign(new_approval(), ANNA), BEN)
        ),
        amount_minor=500,
    )
    document = msgspec.json.decode(approvals.to_bytes(larger))
    from tallystick.network.wire.transactions.codec import encode

    document["transaction"] = encode(forged).hex()
    with pytest.raises(Refused) as exc_info:
        approvals.from_bytes(msgspec.json.encode(document), NETWORK.digester)
    assert exc_info.value.reason is RejectReason.BAD_SIGNATURE


@pytest.mark.parametrize(
    "content", [b"", b"{}", b"[]", b"\xff", b'{"format":"tallystick/approval"}', b"[" * 100_000]
)
def test_garbage_is_refused(content: bytes) -> None:
    with pytest.raises(Refused):
        approvals.from_bytes(content, NETWORK.digester)


@pytest.mark.parametrize(
    ("keys", "threshold"), [((), 1), (KEYS, 0), (KEYS, 4), ((ANNA.key,) * 2, 1), ((bytes(33),), 1)]
)
def test_invalid_keys_or_threshold_are_refused(keys: tuple[bytes, ...], threshold: int) -> None:
    with pytest.raises(Refused):
        approvals.create_approval(new_approval().transaction, NETWORK.digester, keys, threshold)
