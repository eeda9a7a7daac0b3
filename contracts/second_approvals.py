"""Makes two of a bank's people agree on a lifted restriction or a changed link, from level 9.

Both send the same change. The first transaction is rejected, because readers of the ledger apply
every settled one, and the ledger remembers it as an approval. An approval covers one effect on one
state, is used once, and ends with its reviewer's keys or appointment.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct, msgpack

from tallystick.common.errors import require_present
from tallystick.common.time_units import HOUR_MS
from tallystick.contracts.attestations import is_endorsed
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.key_history import keys_digest
from tallystick.contracts.key_origins import is_signed_by_two_people
from tallystick.contracts.reviewers import (
    Signer,
    are_two_approvers,
    get_signer,
    is_same_customer,
    list_reviewers,
)
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Bytes16, TimeMs, Transaction

OPEN_APPROVALS: Final = b"open-approvals/"
"""+ a reviewer's account → `OpenApprovals`."""

APPROVAL_MS: Final = 24 * HOUR_MS
OPEN_APPROVALS_MAX: Final = 64
"""A further approval displaces its reviewer's oldest one, so the records need no expiry."""

WORK_REVIEWER: Final = 6
"""The metered cost of looking for one reviewer's approval."""

_APPROVAL: Final = Tag(b"tallystick/open-approval")


class OpenApprovals(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The salted hash and the expiry of each change that a reviewer has approved, oldest first."""

    format: Literal[1]
    entries: Annotated[tuple[tuple[Bytes16, TimeMs], ...], Meta(max_length=OPEN_APPROVALS_MAX)]


OPEN_APPROVALS_RECORD: Final = Codec(OpenApprovals, bytes_max=2_048)


def approve_change(
    working_set: WorkingSet,
    transaction: Transaction,
    sender: Account,
    effect: object,
    beneficiary: bytes | None = None,
) -> RejectReason | None:
    """Use up a second person's approval and return None, or store the sender's and return a reason.

    Call this after every other check. `effect` identifies the change and the state that it
    replaces. No account of the customer of `beneficiary` counts as the second person.
    """
    effect_hash = _APPROVAL.hash(msgpack.encode(effect))
    is_approved = sender.serial == ROOT_SERIAL and is_signed_by_two_people(working_set, transaction)
    tags, approver_ids = {}, []
    for reviewer_id in list_reviewers(working_set, sender.participant):
        working_set.meter.work += WORK_REVIEWER
        reviewer = require_present(working_set.accounts[reviewer_id], "a reviewer has no account")
        tags[reviewer_id] = _APPROVAL.hash(reviewer.seed + keys_digest(reviewer) + effect_hash)[:16]
        if tags[reviewer_id] in _read_approvals(working_set, reviewer_id):
            approver_ids.append(reviewer_id)
            approver = Signer(reviewer_id, reviewer.keys)
            is_second = are_two_approvers(working_set, approver, get_signer(transaction))
        else:
            is_second = is_endorsed(working_set, transaction, reviewer_id)
        if is_second and not (
            beneficiary and is_same_customer(working_set, reviewer_id, beneficiary)
        ):
            is_approved = True
    if is_approved:
        for reviewer_id in approver_ids:
            _set_approval(working_set, reviewer_id, tags[reviewer_id], is_open=False)
        return None
    if transaction.account not in tags:
        return RejectReason.ENDORSEMENT_MISSING
    _set_approval(working_set, transaction.account, tags[transaction.account], is_open=True)
    return RejectReason.SECOND_APPROVAL_NEEDED


def _read_approvals(working_set: WorkingSet, reviewer_id: bytes) -> dict[bytes, int]:
    stored = working_set.record(OPEN_APPROVALS + reviewer_id)
    entries = () if stored is None else OPEN_APPROVALS_RECORD.decode_trusted(stored).entries
    return {tag: until_ms for tag, until_ms in entries if working_set.time_ms < until_ms}


def _set_approval(
    working_set: WorkingSet, reviewer_id: bytes, tag: bytes, *, is_open: bool
) -> None:
    approvals = _read_approvals(working_set, reviewer_id)
    approvals.pop(tag, None)
    if is_open:
        approvals[tag] = working_set.time_ms + APPROVAL_MS
    key = OPEN_APPROVALS + reviewer_id
    if approvals:
        record = OpenApprovals(1, tuple(approvals.items())[-OPEN_APPROVALS_MAX:])
        working_set.written_records[key] = OPEN_APPROVALS_RECORD.encode(record)
    else:
        working_set.delete(key)
