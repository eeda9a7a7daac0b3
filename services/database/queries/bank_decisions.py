"""Presents the changes of banks and of assets' terms as entries of the governance history."""

from collections.abc import Iterator

from tallystick.network.proofs.bank_records import BankEntry, BankFlag
from tallystick.network.wire.transactions import NO_ACCOUNT, ReplaceKeys
from tallystick.network.wire.transactions.banks import STATUS_ACTIONS, BankAction
from tallystick.services.database.cursor import INDEX_BITS, decode_position
from tallystick.services.database.queries.bank_history import (
    AssetEvent,
    BankEvent,
    BankState,
    load_bank_history,
)
from tallystick.services.database.queries.name_lookup import (
    bank_name,
    load_assets_by_code,
    load_parties_by_account,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import BankSetting, ChangeKind, Decision, SignedChange


def iter_bank_changes(snapshot: ReadSnapshot, end: int) -> Iterator[SignedChange]:
    """Yield the changes of banks and assets at or before position `end`, newest first."""
    events = [event for event in load_bank_history(snapshot).events if event.position <= end]
    senders = load_parties_by_account(snapshot, {event.transaction.account for event in events})
    for event in reversed(events):
        transaction = event.transaction
        if isinstance(event, AssetEvent):
            decisions = _list_asset_decisions(snapshot, event)
        else:
            decisions = (_build_decision(event.position, _describe_bank_event(event)),)
        yield SignedChange(
            place=decode_position(event.position),
            time_ms=event.time_ms,
            account=senders[transaction.account],
            keys=tuple(witness.key for witness in transaction.witnesses),
            id=transaction.id,
            decisions=decisions,
        )


def describe_status(entry: BankEntry) -> str:
    """Return a bank's status in words. Unlike `status`, it mentions a suspended bank's leaving."""
    is_both = entry.flags == BankFlag.SUSPENDED | BankFlag.LEAVING
    return "suspended and leaving" if is_both else entry.status


def _build_decision(position: int, setting: BankSetting) -> Decision:
    return Decision(ChangeKind.BANK, position >> INDEX_BITS, setting=setting)


def _list_asset_decisions(snapshot: ReadSnapshot, event: AssetEvent) -> tuple[Decision, ...]:
    """Return a decision for a new issuer, and one for the cap unless only the issuer changed."""
    change = event.transaction
    height = event.position >> INDEX_BITS
    asset = load_assets_by_code(snapshot, [change.asset])[change.asset]
    old_issuer = bank_name(snapshot, event.before.issuer)
    new_issuer = bank_name(snapshot, change.issuer)
    issuer_decision = Decision(
        ChangeKind.ASSET,
        height,
        asset=asset,
        setting=BankSetting(change.asset, "issuer", old_issuer, new_issuer),
    )
    cap_decision = Decision(
        ChangeKind.ASSET,
        height,
        asset=asset,
        before=event.before.supply_cap_minor,
        after=change.supply_cap_minor,
    )
    if change.issuer == event.before.issuer:
        return (cap_decision,)
    has_same_cap = change.supply_cap_minor == event.before.supply_cap_minor
    return (issuer_decision,) if has_same_cap else (issuer_decision, cap_decision)


def _describe_bank_event(event: BankEvent) -> BankSetting:
    change = event.transaction
    before, after = event.before, event.after
    name = after.entry.name
    if before is None:
        return BankSetting(name, "status", None, "admitted")
    if isinstance(change, ReplaceKeys):
        return BankSetting(name, "objection to key recovery", "no", "yes, by replacing its keys")
    if change.action in STATUS_ACTIONS:
        return BankSetting(
            name, "status", describe_status(before.entry), describe_status(after.entry)
        )
    if change.action in (BankAction.OBJECT, BankAction.WITHDRAW_OBJECTION):
        old_value = "yes" if before.recovery.has_objected else "no"
        new_value = "yes" if after.recovery.has_objected else "no"
        return BankSetting(name, "objection to key recovery", old_value, new_value)
    if change.action == BankAction.APPOINT_ENDORSER:
        previous_endorser = before.recovery.get_endorser(event.time_ms)
        endorser = "none" if change.endorser == NO_ACCOUNT else change.endorser.hex()
        if previous_endorser is None:
            return BankSetting(name, "recovery endorser", None, endorser)
        return BankSetting(
            name, "recovery endorser", previous_endorser.account.hex(), f"{endorser}, after 7 days"
        )
    final_stages = {
        BankAction.WITHDRAW_PROPOSAL: "withdrawn",
        BankAction.COMPLETE_RECOVERY: "completed",
    }
    stage = final_stages.get(BankAction(change.action)) or _describe_proposal(after, event.time_ms)
    previous_stage = _describe_proposal(before, event.time_ms)
    return BankSetting(name, "root key recovery", previous_stage, stage or "")


def _describe_proposal(state: BankState, time_ms: int) -> str | None:
    proposal = state.recovery.get_open_proposal(time_ms)
    if proposal is None:
        return None
    return "endorsed" if proposal.is_endorsed else "proposed"
