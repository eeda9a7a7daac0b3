"""Counts a held payment towards its payer's limits, and remembers what it is waiting for.

A release waives only the control that held the payment. From level 8, a hold therefore counts
towards rule R04 unless the network's review limit (R02) took it over. A hold that can end without a
reviewer, because it waits only for a screening decision or a missing result, counts towards every
limit row, like an authorization.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct
from msgspec.structs import replace

from tallystick.common.errors import require_present
from tallystick.contracts.aml.measures import decode_rule_number
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.profile import MISSING, RowFinding
from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.seeds import find_seeded_key
from tallystick.contracts.state import WorkingSet, decode_record
from tallystick.network.proofs.aml_findings import Finding2
from tallystick.network.proofs.receipts import Finding
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.transactions import AssetCode, Bytes20, Bytes32, Instruction, Payment

HOLD_TERMS: Final = b"hold-terms/"
"""+ a payment's digest and its payer's seed, which hides the record like a pause → `HoldTerms`."""
AWAITED_RESULT: Final = b"awaited-result/"
"""+ a payment's digest, which is all that an attestation names → `AwaitedResult`."""


class LateHit(IntEnum):
    """A sanctions hit that was reported while a payment was held for a missing result."""

    NONE = 0
    POSSIBLE = 1
    """The bank's own possible match, which it clears by resuming the payment."""
    DEFINITE = 2
    """Only a reviewer can release the payment."""


class HoldTerms(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """How a held payment was counted, and what can release it."""

    format: Literal[1] = 1
    counted_assets: Annotated[tuple[AssetCode, ...], Meta(max_length=bounds.LEGS_MAX)] = ()
    """The assets in which it counts towards rule R04."""
    needs_reviewer: bool = True
    lacks_result: bool = False
    """Whether a limit row held it because an attestation was missing."""
    late_hit: LateHit = LateHit.NONE


class AwaitedResult(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The payment that a late attestation can release or deny."""

    format: Literal[1]
    payer: Bytes20
    id: Bytes32


UNCOUNTED: Final = HoldTerms()
"""The terms of a hold without a record, such as one that began before level 8."""

HOLD_TERMS_RECORD: Final = Codec(HoldTerms, bytes_max=256)
AWAITED_RESULT_RECORD: Final = Codec(AwaitedResult, bytes_max=64)


def derive_hold_terms(
    findings: Mapping[str, Sequence[Finding]],
    row_findings: Sequence[RowFinding],
    possible_matches: Sequence[RowFinding],
    *,
    denies_late_hits: bool,
) -> HoldTerms:
    """Return the terms of a new hold. `findings` has those of the basic rules, by asset."""
    counted_assets = tuple(
        asset
        for asset, asset_findings in findings.items()
        if all(finding.outcome < HOLD for finding in asset_findings)
    )
    row_obstacles = [Finding2(*fields) for fields in row_findings if fields not in possible_matches]
    are_missing = [
        is_missing_result(finding) for finding in row_obstacles if finding.outcome >= HOLD
    ]
    needs_reviewer = len(counted_assets) < len(findings) or not all(are_missing)
    lacks_result = any(are_missing) and (denies_late_hits or not needs_reviewer)
    return HoldTerms(1, counted_assets, needs_reviewer, lacks_result)


def is_missing_result(finding: Finding2) -> bool:
    """Return whether a row's finding says that its attestation was missing."""
    rule = decode_rule_number(finding.rule)
    return rule is not None and rule.measure.attested and finding.observed == MISSING


def count_hold(
    working_set: WorkingSet,
    payment: Payment | Instruction,
    attempts: Mapping[str, Attempt],
    terms: HoldTerms,
) -> None:
    """Count a payment that has just been held, and store its terms."""
    for asset, attempt in attempts.items():
        profile = working_set.controls.get_or_create_profile(payment.account, asset)
        if terms.needs_reviewer:
            profile.record_held_payment(attempt)
        else:
            profile.record_sent_payment(attempt)
        if asset in terms.counted_assets:
            profile.count_towards_daily_limit(attempt)
    if terms == UNCOUNTED:
        return
    digest = working_set.used_ids[payment.account + payment.id]
    _write_terms(working_set, payment.account, digest, terms)
    if terms.lacks_result:
        awaited = AwaitedResult(1, payment.account, payment.id)
        working_set.written_records[AWAITED_RESULT + digest] = AWAITED_RESULT_RECORD.encode(awaited)


def read_hold_terms(working_set: WorkingSet, payer_id: bytes, digest: bytes) -> HoldTerms:
    """Return the terms of a held payment."""
    stored = working_set.record(_find_terms_key(working_set, payer_id, digest))
    return decode_record(HOLD_TERMS_RECORD, stored) or UNCOUNTED


def record_late_hit(working_set: WorkingSet, payer_id: bytes, digest: bytes, hit: LateHit) -> None:
    """Keep further results from releasing a hold that waits for one."""
    terms = read_hold_terms(working_set, payer_id, digest)
    if hit > terms.late_hit:
        _write_terms(working_set, payer_id, digest, replace(terms, late_hit=hit))


def clear_late_match(working_set: WorkingSet, payer_id: bytes, digest: bytes) -> None:
    """Forget a hold's late hit if it was only a possible match."""
    terms = read_hold_terms(working_set, payer_id, digest)
    if terms.late_hit is LateHit.POSSIBLE:
        _write_terms(working_set, payer_id, digest, replace(terms, late_hit=LateHit.NONE))


def pop_hold_terms(working_set: WorkingSet, payer_id: bytes, digest: bytes) -> HoldTerms:
    """Return the terms of a held payment that is ending, and delete its records."""
    terms = read_hold_terms(working_set, payer_id, digest)
    if terms != UNCOUNTED:
        working_set.delete(_find_terms_key(working_set, payer_id, digest))
    if terms.lacks_result:
        working_set.delete(AWAITED_RESULT + digest)
    return terms


def find_awaiting_payment(working_set: WorkingSet, digest: bytes) -> AwaitedResult | None:
    """Return the held payment with this digest if a late attestation can end it."""
    return decode_record(AWAITED_RESULT_RECORD, working_set.record(AWAITED_RESULT + digest))


def _write_terms(working_set: WorkingSet, payer_id: bytes, digest: bytes, terms: HoldTerms) -> None:
    key = _find_terms_key(working_set, payer_id, digest)
    working_set.written_records[key] = HOLD_TERMS_RECORD.encode(terms)


def _find_terms_key(working_set: WorkingSet, payer_id: bytes, digest: bytes) -> bytes:
    payer = require_present(working_set.accounts[payer_id], "a held payment has no payer")
    return find_seeded_key(working_set, payer_id, payer, lambda seed: HOLD_TERMS + digest + seed)
