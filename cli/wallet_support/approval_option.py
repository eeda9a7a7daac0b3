"""The `--approvals FILE` option, which writes a transaction to a file for others to sign instead of
sending it.
"""

from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from tallystick.cli.wallet_support.output import show_result
from tallystick.common.atomic_files import write_output
from tallystick.network.wire.transactions import Transaction
from tallystick.wallet.approval_builder import build_approval
from tallystick.wallet.core import approvals
from tallystick.wallet.core.approvals import Approval

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet


class ApprovalRequired(Exception):
    """Raised in place of signing when `--approvals` is given. Carries the unsigned transaction and
    the path of the approval file.
    """

    def __init__(self, transaction: Transaction, file: Path) -> None:
        super().__init__("the transaction must be signed through an approval file")
        self.transaction = transaction
        self.file = file


class DeferredSigner:
    """A signer that has no key and raises `ApprovalRequired` when asked to sign."""

    key = b""

    def __init__(self, file: Path) -> None:
        self.file = file

    def sign(self, _: bytes, transaction: Transaction) -> NoReturn:
        raise ApprovalRequired(transaction, self.file)


async def write_approval_request(wallet: "Wallet", required: ApprovalRequired, json: bool) -> None:
    """Write the approval file and print a summary."""
    approval = await build_approval(wallet, required.transaction)
    write_output(required.file, approvals.to_bytes(approval), private=True, replace=False)
    report_approval_file(required.file, approval, json)


def report_approval_file(file: Path, approval: Approval, json: bool) -> None:
    """Print who must sign a new approval file."""
    keys = [key.hex() for key in approval.keys]
    document = {"file": str(file), "threshold": approval.threshold, "keys": keys}
    message = f"{file}: not sent. {approval.threshold} of {len(keys)} must sign it"
    show_result(json, document, f"{message}: tallystick approval sign FILE")
