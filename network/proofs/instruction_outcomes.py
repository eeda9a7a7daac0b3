"""The combinations of status, cause and reason that each form of instruction can have.

For example, an authorization settles only by capture, and only a side of a deal can expire
unmatched. A cause or reason that this release does not know is left to the validators that signed
it. `tallystick.network.proofs.outcome_checks` checks the amounts.
"""

from collections.abc import Mapping
from typing import Final, TypeAlias

from tallystick.network.proofs.receipts import Cause, Outcome, Status
from tallystick.network.proofs.verification_result import require_proof
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import Instruction
from tallystick.network.wire.transactions.instructions import InstructionOption

Outcomes: TypeAlias = Mapping[tuple[int, int], tuple[str, ...]]
"""The possible reason codes by (status, cause). A settled outcome has none."""

RESERVING: Final = ("AWAITING_CAPTURE", "AWAITING_COUNTERPARTY")
"""The reasons that only a pending instruction has."""

_QUEUE_REASONS: Final = ("AWAITING_EARLIEST_TIME", "BEHIND_IN_QUEUE")
_IMMEDIATE: Final[Outcomes] = {(Status.SETTLED, Cause.TRANSACTION): ()}
_AUTHORIZATION: Final[Outcomes] = {
    (Status.HELD, Cause.TRANSACTION): ("AWAITING_CAPTURE",),
    (Status.SETTLED, Cause.POSTED): (),
    (Status.REJECTED, Cause.CANCELLED): ("VOIDED",),
    (Status.REJECTED, Cause.DENIED): ("DENIED",),
    (Status.EXPIRED, Cause.LAPSED): ("AUTHORIZATION_EXPIRED",),
}
_DEAL: Final[Outcomes] = {
    (Status.HELD, Cause.TRANSACTION): ("AWAITING_COUNTERPARTY",),
    (Status.SETTLED, Cause.FUNDED): (),
    (Status.REJECTED, Cause.CANCELLED): ("CANCELLED", "KEYS_REPLACED"),
    (Status.REJECTED, Cause.DENIED): ("DENIED",),
    (Status.EXPIRED, Cause.LAPSED): ("UNMATCHED",),
}
_REVIEW: Final[Outcomes] = {
    (Status.HELD, Cause.TRANSACTION): ("A_PERSON_DECIDES",),
    (Status.SETTLED, Cause.RELEASED): (),
    (Status.REJECTED, Cause.RELEASED): ("DECLINED", "KEYS_REPLACED"),
    (Status.REJECTED, Cause.CANCELLED): ("CANCELLED",),
    (Status.REJECTED, Cause.DENIED): ("DENIED",),
    (Status.EXPIRED, Cause.LAPSED): ("NOBODY_DECIDED",),
}
_QUEUE: Final[Outcomes] = {
    (Status.QUEUED, Cause.TRANSACTION): ("INSUFFICIENT_FUNDS", *_QUEUE_REASONS),
    (Status.SETTLED, Cause.FUNDED): (),
    (Status.REJECTED, Cause.FUNDED): ("DECLINED",),
    (Status.REJECTED, Cause.CANCELLED): ("REVOKED",),
    (Status.REJECTED, Cause.DENIED): ("REVOKED",),
    (Status.REJECTED, Cause.DAY_CLOSED): ("UNSETTLED_AT_CLOSE",),
    (Status.EXPIRED, Cause.LAPSED): ("NOT_FUNDED",),
}
_ONLY_IF_PENDING: Final = (
    *RESERVING,
    *_QUEUE_REASONS,
    "A_PERSON_DECIDES",
    "AUTHORIZATION_EXPIRED",
    "CANCELLED",
    "DENIED",
    "KEYS_REPLACED",
    "NOBODY_DECIDED",
    "NOT_FUNDED",
    "REVOKED",
    "UNMATCHED",
    "UNSETTLED_AT_CLOSE",
    "VOIDED",
)


def check_instruction_outcome(instruction: Instruction, outcome: Outcome, time_ms: int) -> None:
    """Raise `Refused(BAD_PROOF)` unless this form of instruction can have the outcome.

    `time_ms` is the time of the outcome's block.
    """
    if outcome.cause not in tuple(Cause):
        return
    form_name, outcome_tables = _classify_instruction(instruction)
    event = (outcome.status, outcome.cause)
    reason = BY_NUMBER.get(outcome.reason)
    if event in ((Status.REJECTED, Cause.TRANSACTION), (Status.EXPIRED, Cause.TRANSACTION)):
        is_possible = reason is None or reason.code not in _ONLY_IF_PENDING
    else:
        allowed_codes = [table[event] for table in outcome_tables if event in table]
        is_possible = any(reason is None or reason.code in codes for codes in allowed_codes)
    require_proof(is_possible, f"{form_name} cannot have this status, cause and reason")
    if outcome.cause == Cause.LAPSED:
        require_proof(
            instruction.settle_by_ms < time_ms, "the instruction expired before its deadline"
        )
    if outcome.status == Status.SETTLED:
        require_proof(
            instruction.earliest_ms <= time_ms, "the payment was settled before earliest_ms"
        )


def _classify_instruction(instruction: Instruction) -> tuple[str, list[Outcomes]]:
    """Return the form's name for messages, and the tables of its outcomes."""
    if instruction.is_authorization:
        return "an authorization", [_AUTHORIZATION]
    if instruction.counterparty is not None:
        return "a side of a deal", [_IMMEDIATE, _DEAL]
    optional = ((InstructionOption.MAY_HOLD, _REVIEW), (InstructionOption.MAY_QUEUE, _QUEUE))
    tables = [table for option, table in optional if instruction.options & option]
    return "a payment with these options", [_IMMEDIATE, *tables]
