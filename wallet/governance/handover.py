"""Hands the governor role over through the successor role, on a network at protocol level 7.

A role assignment names an account, and the account's bank can replace its keys until it holds a
network role. The governor cannot take its own role back, but it can take back the successor role.
The keys are therefore checked while the account is only the successor.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from msgspec import structs

from tallystick.common.time_units import DAY_MS
from tallystick.network.proofs.governance_records import (
    GOVERNOR,
    LIMIT_AUTHOR,
    ROLE,
    SUCCESSOR,
    RoleRecord,
    setting_digest,
)
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ChangePolicy, NewRole
from tallystick.wallet._api.governance import PlannedChange
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Outcome, Settled
from tallystick.wallet.errors import Denied
from tallystick.wallet.reads.node_reader import Balance

LEVEL: Final = 7
"""Earlier levels do not lock a successor's keys. Later ones reject the assignment by themselves."""
NEVER_DAYS: Final = 36_500
"""The inactivity period of a successor that is not meant to take over."""


@dataclass(frozen=True, slots=True)
class Handover:
    """A planned change that makes `holder` the governor."""

    plan: PlannedChange
    holder: AccountId
    account: Balance | None
    """The holder's account when the change was planned, or None if the token may not read it."""
    successor: RoleRecord | None

    def describe(self) -> list[str]:
        """Return the steps of the handover and the keys that receive the role, in words."""
        lines = ["This command first makes the account the successor, which locks its keys."]
        if self.account is None:
            lines.append(
                "Your token cannot read those keys. Their holders must check them after that step, "
                "so run this command without --yes."
            )
        else:
            keys, threshold = self.account.keys, self.account.threshold
            lines.append(f"It then checks that these are still its keys ({threshold} must sign):")
            lines += [f"  {key.hex()}" for key in keys]
        if self.successor is None and not _assigns(self.plan, SUCCESSOR):
            lines.append(
                "The account stays its own successor. It should name another one, because its bank "
                "can no longer replace lost keys."
            )
        return lines


async def plan_handover(wallet: Wallet, plan: PlannedChange) -> Handover | None:
    """Return the handover for a change, or None if the change is sent as a single transaction.

    That applies if the governor itself hosts the account, or if it is a root account or already
    the successor. It also applies to a change that a limit author may have endorsed by its digest.
    """
    change = plan.transaction
    holder = next((role.holder for role in change.roles if role.role == GOVERNOR), change.account)
    has_limit_sets = isinstance(change, ChangePolicy) and change.limit_sets
    may_be_endorsed = (
        change.limits or change.tiers or has_limit_sets or _assigns(plan, LIMIT_AUTHOR)
    )
    is_root = any(wallet.terms.root_account(bank.id) == holder for bank in wallet.banks)
    if holder == change.account or is_root or may_be_endorsed:
        return None
    if (await wallet.level()).level != LEVEL:
        return None
    successor = await _fetch_successor(wallet)
    if successor is not None and successor.holder == holder:
        return None
    account = await _fetch_account(wallet, AccountId(holder))
    if (
        account is not None
        and wallet.terms.root_account(ParticipantId(account.participant)) == change.account
    ):
        return None
    return Handover(plan, AccountId(holder), account, successor)


async def apply_handover(
    wallet: Wallet,
    handover: Handover,
    *,
    confirm_keys: Callable[[], bool],
    warn: Callable[[str], None],
    timeout_s: float | None,
) -> Outcome | None:
    """Name the successor, check its keys, and send the change. Return the last step's outcome.

    The earlier successor gets its role back, whether or not the handover succeeds. `confirm_keys`
    decides if the token cannot read the keys. If they have changed or are not confirmed, the change
    is not sent and the result is None.
    """
    naming = await _name_successor(wallet, handover.holder, NEVER_DAYS, timeout_s)
    if not isinstance(naming, Settled):
        return naming
    if not await _are_keys_confirmed(wallet, handover, naming.receipt.outcome.height, confirm_keys):
        await _restore_successor(wallet, handover, warn, timeout_s)
        return None
    final_plan = _with_final_successor(handover, await _fetch_successor(wallet))
    outcome = await wallet.apply_change(final_plan, timeout_s=timeout_s)
    if not isinstance(outcome, Settled):
        await _restore_successor(wallet, handover, warn, timeout_s)
    return outcome


async def _are_keys_confirmed(
    wallet: Wallet, handover: Handover, locked_height: int, confirm_keys: Callable[[], bool]
) -> bool:
    if (planned := handover.account) is not None:
        locked = await wallet.balance(handover.holder, confirmed=True)
        if locked.height < locked_height:  # the host's node could serve a proof of the old keys
            return False
        return (locked.keys, locked.threshold) == (planned.keys, planned.threshold)
    return confirm_keys()


def _with_final_successor(handover: Handover, current: RoleRecord | None) -> PlannedChange:
    """Return the planned change, which also names the file's successor or else the earlier one."""
    change, earlier = handover.plan.transaction, handover.successor
    roles = {role.role: role for role in change.roles}
    if earlier is not None:
        roles.setdefault(SUCCESSOR, NewRole(SUCCESSOR, earlier.holder, earlier.after_ms, b""))
    if SUCCESSOR in roles:
        roles[SUCCESSOR] = structs.replace(roles[SUCCESSOR], replaces=setting_digest(current))
    sorted_roles = tuple(roles[name] for name in sorted(roles))
    return replace(handover.plan, transaction=structs.replace(change, roles=sorted_roles))


async def _restore_successor(
    wallet: Wallet, handover: Handover, warn: Callable[[str], None], timeout_s: float | None
) -> None:
    """Name the earlier successor again, or else the governor, because the role cannot be vacant."""
    holder, days = handover.plan.transaction.account, NEVER_DAYS
    if (earlier := handover.successor) is not None:
        holder, days = earlier.holder, min(max(1, earlier.after_ms // DAY_MS), NEVER_DAYS)
    if not isinstance(await _name_successor(wallet, holder, days, timeout_s), Settled):
        warn(f"{handover.holder.hex()} is still the successor. Name another one.")


async def _name_successor(
    wallet: Wallet, holder: bytes, after_days: int, timeout_s: float | None
) -> Outcome:
    role = {"role": SUCCESSOR, "holder": holder.hex(), "after_days": after_days}
    return await wallet.apply_change({"role": [role]}, timeout_s=timeout_s)


async def _fetch_successor(wallet: Wallet) -> RoleRecord | None:
    value = (await wallet.state_record(f"role/{SUCCESSOR}")).value
    return None if value is None else ROLE.decode(value)


async def _fetch_account(wallet: Wallet, account: AccountId) -> Balance | None:
    try:
        return await wallet.balance(account, confirmed=True)
    except Denied as error:
        if error.reason is not RejectReason.FOREIGN_ACCOUNT:
            raise
        return None


def _assigns(plan: PlannedChange, role_name: str) -> bool:
    return any(role.role == role_name for role in plan.transaction.roles)
