"""The contracts that issue and destroy units of an asset, and that change its issuer and cap.

Only the issuing bank issues or destroys: its root account or, from level 7, the holder of its
`issuer` role.

The supply cap is below 2**63, so balances cannot overflow. No limit row applies to the
sender, but a freeze of the sender, its customer or the root account stops both. An issuance also
meets the creditor's rows and restrictions.
"""

from typing import Final

from msgspec.structs import replace

from tallystick.contracts import outcomes
from tallystick.contracts.aml.controls import Credit
from tallystick.contracts.aml.profile import STOPS_DEBITS
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.bank_status import find_inactive_reason, is_suspended
from tallystick.contracts.clearance import is_debit_stopped
from tallystick.contracts.outcomes import Decision, rejected_decision
from tallystick.contracts.roles import is_governor, may_act_for_bank, record_governor_activity
from tallystick.contracts.state import Account, Asset, WorkingSet
from tallystick.network.proofs.bank_records import asset_terms_digest
from tallystick.network.proofs.governance_records import ISSUER
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ChangeAsset, Issue, Redeem
from tallystick.network.wire.transactions.controls import RestrictionFlag

_STOPS_ISSUANCE: Final = STOPS_DEBITS | int(RestrictionFlag.REVIEW)
"""An issuance cannot wait for review. A blocked amount does not stop it, because it spends none."""


def issue(working_set: WorkingSet, transaction: Issue, issuer: Account) -> Decision:
    """Credit a newly issued amount to the creditor's account.

    Rejects with the first that applies of UNKNOWN_ASSET, NOT_ISSUER, UNKNOWN_CREDITOR,
    SUPPLY_CAP and DECLINED.
    """
    asset_code = transaction.asset
    amount_minor = transaction.amount_minor
    asset = working_set.assets[asset_code]
    if asset is None:
        return outcomes.UNKNOWN_ASSET
    if not _may_issue(working_set, transaction.account, issuer, asset):
        return outcomes.NOT_ISSUER
    if working_set.accounts[transaction.creditor] is None:
        return outcomes.UNKNOWN_CREDITOR
    supply_minor = asset.supply_minor + amount_minor
    if supply_minor > asset.supply_cap_minor:
        return outcomes.SUPPLY_CAP
    if working_set.level.controls:
        is_sender_frozen = _is_frozen(working_set, transaction.account, asset.issuer)
        if is_sender_frozen or _is_root_frozen(working_set, issuer):
            return outcomes.DECLINED
        credit = Credit(b"", transaction.creditor, asset_code, amount_minor)
        digest = working_set.used_ids[transaction.account + transaction.id]
        if not working_set.controls.admit_credits([credit], digest):
            return outcomes.DECLINED
        working_set.controls.mark_delivered(credit)

    working_set.add_balance(transaction.creditor, asset_code, amount_minor)
    working_set.assets[asset_code] = replace(asset, supply_minor=supply_minor)
    working_set.issued[asset_code] = working_set.issued.get(asset_code, 0) + amount_minor
    return outcomes.SETTLED


def redeem(working_set: WorkingSet, transaction: Redeem, issuer: Account) -> Decision:
    """Destroy units that the issuer holds, and reduce the asset's supply.

    Rejects with the first that applies of UNKNOWN_ASSET, NOT_ISSUER, INSUFFICIENT_FUNDS and
    DECLINED, which means that the sender or its bank's root account is restricted.
    """
    code = transaction.asset
    amount_minor = transaction.amount_minor
    asset = working_set.assets[code]
    if asset is None:
        return outcomes.UNKNOWN_ASSET
    if not _may_issue(working_set, transaction.account, issuer, asset):
        return outcomes.NOT_ISSUER
    remaining_minor = issuer.balance(code) - amount_minor
    if remaining_minor < 0:
        return rejected_decision(RejectReason.INSUFFICIENT_FUNDS)
    if is_debit_stopped(working_set, transaction.account, code, remaining_minor, reviewed=False):
        return outcomes.DECLINED
    if _is_root_frozen(working_set, issuer):
        return outcomes.DECLINED

    working_set.add_balance(transaction.account, code, -amount_minor)
    # The hourly totals leave this debit out, so statements prove it with these counters.
    issuer.began += 1
    issuer.ended += 1
    working_set.assets[code] = replace(asset, supply_minor=asset.supply_minor - amount_minor)
    working_set.issued[code] = working_set.issued.get(code, 0) - amount_minor
    return outcomes.SETTLED


def change_asset(working_set: WorkingSet, change: ChangeAsset, _: Account) -> Decision:
    """Set an asset's issuer and supply cap. Balances and the supply stay as they are.

    Rejects with the first that applies of NOT_PERMITTED, UNKNOWN_ASSET, STALE, UNKNOWN_PARTICIPANT,
    the status of a new issuer that is not active, and CAP_BELOW_SUPPLY.
    """
    if not is_governor(working_set, change.account):
        return outcomes.NOT_PERMITTED
    asset = working_set.assets[change.asset]
    if asset is None:
        return outcomes.UNKNOWN_ASSET
    if change.replaces != asset_terms_digest(change.asset, asset.issuer, asset.supply_cap_minor):
        return outcomes.STALE
    if not working_set.has_participant(change.issuer):
        return outcomes.UNKNOWN_PARTICIPANT
    if change.issuer != asset.issuer:
        reason = find_inactive_reason(working_set, change.issuer)
        if reason:
            return rejected_decision(reason)
    if change.supply_cap_minor < asset.supply_minor:
        return rejected_decision(RejectReason.CAP_BELOW_SUPPLY)
    working_set.assets[change.asset] = replace(
        asset, issuer=change.issuer, supply_cap_minor=change.supply_cap_minor
    )
    working_set.issued.setdefault(change.asset, 0)
    record_governor_activity(working_set)
    return outcomes.SETTLED


def _may_issue(working_set: WorkingSet, sender_id: bytes, sender: Account, asset: Asset) -> bool:
    return sender.participant == asset.issuer and may_act_for_bank(
        working_set, sender_id, sender, ISSUER
    )


def _is_frozen(working_set: WorkingSet, sender_id: bytes, bank: int) -> bool:
    """Return whether a restriction on an account, its customer or its bank stops issuance."""
    if is_suspended(working_set, bank):
        return True
    state = working_set.controls.get_account_state(sender_id)
    restrictions = state.restrictions
    if state.customer:
        customer = working_set.controls.get_customer_state(bank, state.customer)
        restrictions += customer.restrictions
    return any(restriction.flags & _STOPS_ISSUANCE for restriction in restrictions)


def _is_root_frozen(working_set: WorkingSet, sender: Account) -> bool:
    """Return whether the sender is a delegate of a frozen root account, and so stopped as well."""
    if sender.serial == ROOT_SERIAL:
        return False
    root_id = account_id(working_set.chain, ParticipantId(sender.participant), ROOT_SERIAL)
    return _is_frozen(working_set, root_id, sender.participant)
