"""Records a document's hash on the ledger, without moving money."""

from typing import TYPE_CHECKING

from tallystick.wallet.core.outcomes import Outcome

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet


async def record_digest(wallet: "Wallet", digest: bytes, timeout_s: float | None) -> Outcome:
    """Send a transaction whose `id` and `payload_root` are the digest, and return its outcome."""
    # Replacing the keys with themselves only serves to carry the digest.
    account_state = await wallet.balance()
    return await wallet.replace_keys(
        account_state.keys,
        account_state.threshold,
        payload_root=digest,
        id=digest.hex(),
        timeout_s=timeout_s,
    )
