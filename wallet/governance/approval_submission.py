"""Submits a transaction whose signatures were collected in an approval file."""

from tallystick.network.wire.transactions import Instruction, Payment, Seize, Transaction, Transfer
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.approval_terms import read_paid_request
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.core.signed_transaction import encode_signed
from tallystick.wallet.submission.attached_credential import attach_payee_credential
from tallystick.wallet.submission.retry import Wait


async def send_approved_transaction(
    wallet: Wallet, transaction: Transaction, request_text: str, timeout_s: float | None
) -> Outcome:
    """Send the signed transaction. `request_text` is the payment request that it pays, if any."""
    # An authorization or the first side of a deal can stay pending for days.
    wait: Wait = "ordered" if isinstance(transaction, Instruction) else "final"
    if isinstance(transaction, Seize) or _has_payload_commitment(transaction):
        request = read_paid_request(transaction, request_text)
        signed = encode_signed(transaction, wallet.digester)
        with attach_payee_credential(request.badge if request else ""):
            # A request or a seizure order can outlive the ledger's memory of its id.
            return await wallet.send_idempotent(signed, timeout_s, wait=wait)
    return await wallet.send(transaction, wait=wait, timeout_s=timeout_s)


def _has_payload_commitment(payment: Transaction) -> bool:
    if not isinstance(payment, Transfer | Payment | Instruction):
        return False
    return any(payment.payload_root if isinstance(payment, Transfer) else payment.request)
