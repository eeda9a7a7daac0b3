"""Builds the ledger state at height 0 from the genesis document.

The state contains the participants and their root accounts, the assets (with zero supply), the AML
rules and the validators. The document's types validate each field separately; this module checks
consistency between fields before it builds anything.
"""

from collections.abc import Hashable, Iterable, Iterator

from tallystick.contracts.aml.active_limits import record_of
from tallystick.contracts.authorization import ROOT_SERIAL, ROOT_TIER
from tallystick.contracts.membership import first_membership
from tallystick.contracts.state import (
    ASSET,
    PARTICIPANT,
    RULES_KEY,
    Account,
    Asset,
    BlockResult,
    Participant,
    asset_key,
    participant_key,
)
from tallystick.network.proofs.expiry_windows import (
    WINDOWS_KEY,
    WINDOWS_MARK,
    WindowsMark,
    window_start,
)
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import RULES_KNOWN, Genesis, account_id, chain_of, genesis_hash
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.text_checks import is_code
from tallystick.network.wire.transactions.field_checks import keys_fault


def first_state(genesis: Genesis) -> BlockResult:
    """Return the complete ledger state at height 0.

    Raises `Refused(BAD_FIELD)` with the first error found in the genesis document.
    """
    for fault in _faults(genesis):
        raise Refused(RejectReason.BAD_FIELD, fault)
    chain = chain_of(genesis_hash(genesis))
    accounts: dict[bytes, Account] = {}
    records: dict[bytes, bytes | None] = {}
    for entry in genesis.participants:
        root = account_id(chain, entry.id, ROOT_SERIAL)
        accounts[root] = Account(
            participant=entry.id,
            serial=ROOT_SERIAL,
            tier=ROOT_TIER,
            threshold=entry.threshold,
            keys=entry.keys,
            seed=entry.seed,
        )
        records[participant_key(entry.id)] = PARTICIPANT.encode(
            Participant(1, entry.name, ROOT_SERIAL + 1)
        )
    for asset in genesis.assets:
        records[asset_key(asset.code)] = ASSET.encode(
            Asset(1, asset.exponent, asset.issuer, asset.supply_cap_minor, 0)
        )
    records[RULES_KEY] = record_of(genesis.rules)
    records.update(first_membership(genesis))
    now_ms = window_start(genesis.created_ms, genesis.parameters.window_ms)
    records[WINDOWS_KEY] = WINDOWS_MARK.encode(WindowsMark(1, now_ms, now_ms, 0, 0, b""))
    return BlockResult(accounts, records, [], [], {}, [], {})


def _faults(genesis: Genesis) -> Iterator[str]:
    """Yield an error message for each inconsistency in the genesis document."""
    participants = {entry.id for entry in genesis.participants}
    codes = {asset.code for asset in genesis.assets}
    yield from _repeats("participant", (entry.id for entry in genesis.participants))
    yield from _repeats("asset", (asset.code for asset in genesis.assets))
    yield from _repeats(
        "rule", ((rule.rule, rule.asset, rule.tier, rule.version) for rule in genesis.rules)
    )
    for entry in genesis.participants:
        fault = keys_fault(entry.keys, entry.threshold)
        if fault is not None:
            yield f"participant {entry.id}: {fault}"
    for asset in genesis.assets:
        if not is_code(asset.code):
            yield f"asset {asset.code!r}: the code must contain only capital letters and digits"
        if asset.issuer not in participants:
            yield f"asset {asset.code}: issuer {asset.issuer} is not a participant"
    for rule in genesis.rules:
        if rule.rule not in RULES_KNOWN:
            yield f"rule R{rule.rule:02d} is not supported by this release"
        if rule.asset not in codes:
            yield f"rule R{rule.rule:02d}: asset {rule.asset!r} does not exist"
        if rule.version < 1:
            yield f"rule R{rule.rule:02d} for {rule.asset}: the version must be at least 1"


def _repeats(what: str, names: Iterable[Hashable]) -> Iterator[str]:
    seen = set()
    for name in names:
        if name in seen:
            yield f"{what} {name} appears twice in the genesis document"
        seen.add(name)
