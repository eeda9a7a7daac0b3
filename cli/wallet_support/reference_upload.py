"""Uploads the reference of a command's payment, also if the command only requests approval."""

from collections.abc import Awaitable

from tallystick.cli.wallet_support.approval_option import ApprovalRequired
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.history.approvals import ApprovalPending
from tallystick.wallet.procedures.reference_upload import upload_references


async def pay_with_reference(wallet: Wallet, payment: Awaitable[Outcome], text: str) -> Outcome:
    """Await a payment, and upload its reference once it has an outcome or awaits approval."""
    try:
        outcome = await payment
    except ApprovalPending as pending:
        await upload_references(wallet, [(pending.reference.account, pending.reference.id, text)])
        raise
    except ApprovalRequired as required:
        draft = required.transaction
        await upload_references(wallet, [(AccountId(draft.account), PaymentId(draft.id), text)])
        raise
    await upload_references(wallet, [(outcome.reference.account, outcome.reference.id, text)])
    return outcome
