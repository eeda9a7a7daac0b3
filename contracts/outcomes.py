"""The result of executing one transaction: settled, expired, rejected or held, with a reason.

Results that carry no data are shared constants. `tallystick.contracts.state_machine` turns results
into receipt outcomes, and `tallystick.contracts.holds` handles reviewers' decisions on held
payments.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec import Struct

from tallystick.contracts.aml.profile import RowFinding
from tallystick.network.proofs.expiry_windows import ATTESTS, BYTES_ONLY, TOOK_ID, WAITS
from tallystick.network.proofs.expiry_windows import ID_TAKEN as FLAG_ID_TAKEN
from tallystick.network.proofs.receipts import Finding, Status
from tallystick.network.wire.reason_codes import RejectReason

_SETTLED: Final = int(Status.SETTLED)
_REJECTED: Final = int(Status.REJECTED)
_HELD: Final = int(Status.HELD)


class Decision(Struct, frozen=True, gc=False):
    """The result of executing one transaction. Status and reason are integers, ready to encode."""

    status: int
    reason: int
    """The `RejectReason` number, or 0 if the transaction settled."""
    findings: tuple[Finding, ...] = ()
    """The AML findings. Empty if the rules did not run."""
    opened: bytes = b""
    """The id of the newly opened account. Empty for other transaction types."""
    flag: bytes = TOOK_ID
    """The flag of the transaction's expiry window entry (see
    `tallystick.network.proofs.expiry_windows`).
    """
    row_findings: Sequence[RowFinding] = ()
    """The findings of limit rows and restrictions, which follow `findings`."""


settled: Final = partial(Decision, _SETTLED, 0)
"""Creates a settled `Decision`, optionally with `findings` and `opened`."""


def rejected_decision(reason: RejectReason, findings: tuple[Finding, ...] = ()) -> Decision:
    return Decision(_REJECTED, reason.number, findings)


def held_decision(reason: RejectReason, findings: tuple[Finding, ...]) -> Decision:
    """Return the result for a payment that is held for manual review with its funds reserved."""
    return Decision(_HELD, reason.number, findings, b"", WAITS)


def interim_decision(status: Status, reason: RejectReason) -> Decision:
    """Return the result for a payment that becomes pending at level 4 or later.

    Its window entry looks like that of a settled payment, because non-inclusion proofs disclose
    neighbouring entries.
    """
    return Decision(int(status), reason.number)


def _reject_leaving_id_unused(reason: RejectReason, flag: bytes) -> Decision:
    return Decision(_REJECTED, reason.number, (), b"", flag)


SETTLED: Final = settled()
EXPIRED: Final = Decision(int(Status.EXPIRED), RejectReason.SETTLE_BY_PASSED.number)
ATTESTED: Final = settled(flag=ATTESTS)
UNKNOWN_ACCOUNT: Final = _reject_leaving_id_unused(RejectReason.UNKNOWN_ACCOUNT, BYTES_ONLY)
WRONG_KEYS: Final = _reject_leaving_id_unused(RejectReason.WRONG_KEYS, BYTES_ONLY)
ID_TAKEN: Final = _reject_leaving_id_unused(RejectReason.ID_TAKEN, FLAG_ID_TAKEN)
UNKNOWN_CREDITOR: Final = rejected_decision(RejectReason.UNKNOWN_CREDITOR)
UNKNOWN_ASSET: Final = rejected_decision(RejectReason.UNKNOWN_ASSET)
NOT_ISSUER: Final = rejected_decision(RejectReason.NOT_ISSUER)
SUPPLY_CAP: Final = rejected_decision(RejectReason.SUPPLY_CAP)
NOT_PERMITTED: Final = rejected_decision(RejectReason.NOT_PERMITTED)
SAME_ACCOUNT: Final = rejected_decision(RejectReason.SAME_ACCOUNT)
UNKNOWN_MEMBER: Final = rejected_decision(RejectReason.UNKNOWN_MEMBER)
UNKNOWN_SPARE: Final = rejected_decision(RejectReason.UNKNOWN_SPARE)
MEMBER_ID_USED: Final = rejected_decision(RejectReason.MEMBER_ID_USED)
MEMBER_KEY_USED: Final = rejected_decision(RejectReason.MEMBER_KEY_USED)
MEMBER_COUNT: Final = rejected_decision(RejectReason.MEMBER_COUNT)
EPOCH_CLOSING: Final = rejected_decision(RejectReason.EPOCH_CLOSING)
UNKNOWN_PARTICIPANT: Final = rejected_decision(RejectReason.UNKNOWN_PARTICIPANT)
TOO_MANY_SPARES: Final = rejected_decision(RejectReason.TOO_MANY_SPARES)
BAD_VOTE_KEY: Final = rejected_decision(RejectReason.BAD_VOTE_KEY)
BAD_CHECKPOINT_KEY: Final = rejected_decision(RejectReason.BAD_CHECKPOINT_KEY)
TOO_MANY_EPOCHS: Final = rejected_decision(RejectReason.TOO_MANY_EPOCHS)
STALE: Final = rejected_decision(RejectReason.STALE)
NOT_WAITING: Final = rejected_decision(RejectReason.NOT_WAITING)
OWN_PAYMENT: Final = rejected_decision(RejectReason.OWN_PAYMENT)
SECOND_PERSON: Final = rejected_decision(RejectReason.SECOND_PERSON)
PAYMENT_DIFFERS: Final = rejected_decision(RejectReason.PAYMENT_DIFFERS)
DECLINED: Final = rejected_decision(RejectReason.DECLINED)
NOT_APPROVED: Final = rejected_decision(RejectReason.NOT_APPROVED)

# Protocol upgrade errors. These never appear in a receipt, because a failed upgrade invalidates its
# block.
WRONG_LEVEL: Final = rejected_decision(RejectReason.WRONG_LEVEL)
OTHER_MEANING: Final = rejected_decision(RejectReason.OTHER_MEANING)
TOO_FEW_READY: Final = rejected_decision(RejectReason.TOO_FEW_READY)
