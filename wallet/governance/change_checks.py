"""Checks who can sign a planned change, and explains why the ledger rejected one as stale."""

from contextlib import suppress
from pathlib import Path

from tallystick.network.proofs.governance_records import COMPLIANCE, GOVERNOR
from tallystick.network.wire import transactions as kinds
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet._api.governance import PlannedChange
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Rejected
from tallystick.wallet.errors import BadFile, Denied, WalletError


async def check_signer(wallet: Wallet, plan: PlannedChange) -> None:
    """Raise `BadFile` unless the wallet's key alone can sign for the account that holds the
    required role.
    """
    try:
        holder = await wallet.balance(plan.transaction.account)
    except Denied as error:
        if error.reason is not RejectReason.FOREIGN_ACCOUNT:
            raise
        raise _build_foreign_signer_error(wallet, plan.transaction) from None
    if holder.threshold > 1:
        raise BadFile(
            f"this change must be signed by account {holder.account.hex()}, which requires "
            f"{holder.threshold} signatures; nothing was signed",
            hint="Pass --approvals FILE, then have each signer run: tallystick approval sign FILE.",
        )
    if wallet.signer is None or wallet.signer.key not in holder.keys:
        raise BadFile(
            f"this change must be signed by account {holder.account.hex()}, and your key does "
            "not belong to it; nothing was signed",
            hint="Select that account's key with --as or --keystore, or pass --approvals FILE so "
            "that its owner can sign.",
        )


async def find_holders_with_other_keys(
    wallet: Wallet, file: Path, plan: PlannedChange, outcome: Rejected
) -> list[str]:
    """Return the new role holders, in hex, if only their keys can have caused a rejection.

    The ledger reports other keys as STALE, like a modified value. No value was modified if
    planning the file again gives the same change.
    """
    roles = [role for role in plan.transaction.roles if role.holder != kinds.NO_ACCOUNT]
    names_all_keys = roles and all(role.role in plan.roles_with_keys for role in roles)
    if outcome.reason is not RejectReason.STALE or outcome.rejected_before or not names_all_keys:
        return []
    current_items = None
    with suppress(WalletError):
        current_items = _list_items((await wallet.plan_change(file)).transaction)
    if current_items != _list_items(plan.transaction):
        return []
    return list(dict.fromkeys(role.holder.hex() for role in roles))


def _build_foreign_signer_error(
    wallet: Wallet, change: kinds.Change | kinds.ChangePolicy
) -> BadFile:
    """Return the error for a change whose signing account the access token cannot read."""
    account = change.account.hex()
    if change.account == wallet.own_account:
        return BadFile(
            f"your access token cannot act for account {account}; nothing was signed",
            hint="Use a token of that account's bank.",
        )
    needs_governor = change.roles or change.assets or not _list_items(change)
    role = GOVERNOR if needs_governor else COMPLIANCE
    default_holder = "the founding governor" if needs_governor else "the governor"
    return BadFile(
        f"this change needs the role {role}, which account {account} holds, and you are not "
        "acting as that account; nothing was signed",
        hint="Ask the holder to make the change, or use --approvals FILE to collect their "
        f"signature. `tallystick record show role/{role}` shows the holder; if the role is "
        f"unassigned, {default_holder} holds it.",
    )


def _list_items(change: kinds.Change | kinds.ChangePolicy) -> list[object]:
    limit_sets = change.limit_sets if isinstance(change, kinds.ChangePolicy) else ()
    return [*change.limits, *change.tiers, *change.assets, *change.roles, *limit_sets]
