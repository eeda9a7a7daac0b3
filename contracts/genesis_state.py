"""Builds the ledger state at height 0 from the genesis document.

The state contains the participants and their root accounts, the assets (with zero supply), the AML
rules and the validators. The document's types validate each field separately; this module checks
consistency between fields before it builds anything.
"""

from collections.abc import Hashable, Iterable, Iterator

from tallystick.contracts.aml.active_limits import encode_genesis_rules
from tallystick.contracts.authorization import ROOT_SERIAL, ROOT_TIER
from tallystick.contracts.membership import build_genesis_membership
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
from tallystick.network.wire.genesis import (
    SUPPORTED_RULES,
    Genesis,
    account_id,
    chain_of,
    genesis_hash,
)
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.text_checks import is_valid_code
from tallystick.network.wire.transactions.envelope import find_keys_error


def build_genesis_state(genesis: Genesis) -> BlockResult:
    """Return the complete ledger state at height 0.

    Raises `Refused(BAD_FIELD)` with the first error found in the genesis document.
    """
    error = next(_find_genesis_errors(genesis), None)
    if error is not None:
        raise Refused(RejectReason.BAD_FIELD, error)
    chain = chain_of(genesis_hash(genesis))
    accounts: dict[bytes, Account] = {}
    records: dict[bytes, bytes | None] = {}
    for bank in genesis.participants:
        root_id = account_id(chain, bank.id, ROOT_SERIAL)
        accounts[root_id] = Account(
            participant=bank.id,
            serial=ROOT_SERIAL,
            tier=ROOT_TIER,
            threshold=bank.threshold,
            keys=bank.keys,
            seed=bank.seed,
        )
        participant = Participant(1, bank.name, ROOT_SERIAL + 1)
        records[participant_key(bank.id)] = PARTICIPANT.encode(participant)
    for asset in genesis.assets:
        asset_record = Asset(1, asset.exponent, asset.issuer, asset.supply_cap_minor, 0)
        records[asset_key(asset.code)] = ASSET.encode(asset_record)
    records[RULES_KEY] = encode_genesis_rules(genesis.rules)
    records.update(build_genesis_membership(genesis))
    start_ms = window_start(genesis.created_ms, genesis.parameters.window_ms)
    records[WINDOWS_KEY] = WINDOWS_MARK.encode(WindowsMark(1, start_ms, start_ms, 0, 0, b""))
    return BlockResult(accounts, records, [], [], {}, [], {})


def _find_genesis_errors(genesis: Genesis) -> Iterator[str]:
    """Yield an error message for each inconsistency in the genesis document."""
    participants = {entry.id for entry in genesis.participants}
    codes = {asset.code for asset in genesis.assets}
    yield from _find_duplicates("participant", (entry.id for entry in genesis.participants))
    yield from _find_duplicates("asset", (asset.code for asset in genesis.assets))
    yield from _find_duplicates(
        "rule", ((rule.rule, rule.asset, rule.tier, rule.version) for rule in genesis.rules)
    )
    for entry in genesis.participants:
        error = find_keys_error(entry.keys, entry.threshold)
        if error is not None:
            yield f"participant {entry.id}: {error}"
    for asset in genesis.assets:
        if not is_valid_code(asset.code):
            yield f"asset {asset.code!r}: the code must contain only capital letters and digits"
        if asset.issuer not in participants:
            yield f"asset {asset.code}: issuer {asset.issuer} is not a participant"
    for rule in genesis.rules:
        if rule.rule not in SUPPORTED_RULES:
            yield f"rule R{rule.rule:02d} is not supported by this release"
        if rule.asset not in codes:
            yield f"rule R{rule.rule:02d}: asset {rule.asset!r} does not exist"
        if rule.version < 1:
            yield f"rule R{rule.rule:02d} for {rule.asset}: the version must be at least 1"


def _find_duplicates(kind: str, names: Iterable[Hashable]) -> Iterator[str]:
    seen = set()
    for name in names:
        if name in seen:
            yield f"{kind} {name} appears twice in the genesis document"
        seen.add(name)
