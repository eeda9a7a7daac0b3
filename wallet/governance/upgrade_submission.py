"""Sends one protocol upgrade, and keeps it in a file until its outcome is known."""

from collections.abc import Callable, Sequence
from pathlib import Path

from tallystick.common.atomic_files import write_output
from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.client import Wallet
from tallystick.wallet.core import approvals
from tallystick.wallet.core.outcomes import Outcome, is_final
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.core.upgrade_readiness import ReadyAnswer
from tallystick.wallet.errors import NotAccepted
from tallystick.wallet.governance.protocol_upgrade import build_not_ready_error, get_validator_names


async def submit_upgrade(
    wallet: Wallet,
    level: int,
    signatures: Sequence[ReadyAnswer],
    id_: str,
    timeout_s: float | None,
    warn: Callable[[str], None],
) -> Outcome:
    """Collect readiness signatures for `level`, send the upgrade and return its outcome."""
    readiness = await wallet.collect_readiness(level, signatures)
    if not readiness.enough:
        raise build_not_ready_error(readiness, get_validator_names(wallet))
    pending_file = PendingUpgradeFile(level, wallet.digester, warn)
    try:
        outcome = await wallet.raise_level(
            readiness, id=id_, timeout_s=timeout_s, keep=pending_file.write
        )
    except NotAccepted:
        pending_file.delete()
        raise
    if is_final(outcome):
        pending_file.delete()
    return outcome


class PendingUpgradeFile:
    """A file that holds the signed upgrade transaction until its outcome is known.

    A validator that is downgraded to an older release may delete the transaction while still being
    bound to its block. The operator must then resubmit it from this file.
    """

    def __init__(self, level: int, digester: Digester, warn: Callable[[str], None]) -> None:
        self._level = level
        self._digester = digester
        self._warn = warn
        self._file: Path | None = None

    def write(self, signed: Signed) -> None:
        """Save the signed upgrade under a unique file name. On failure, call `warn` and let the
        upgrade proceed.
        """
        file = Path(f"raise-{self._level}-{signed.reference.body_id.hex()[:8]}.json")
        approval = approvals.approval_from_signed(decode(signed.raw), self._digester)
        content = approvals.to_bytes(approval)
        try:
            write_output(file, content, private=True)
        except OSError as error:
            self._warn(f"could not save the signed upgrade: {error}")
        else:
            self._file = file

    def delete(self) -> None:
        """Delete the file. Call this once the outcome is known."""
        if self._file is not None:
            self._file.unlink(missing_ok=True)
