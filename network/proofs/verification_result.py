"""The result of verifying a proof, with a message for each check, and the matching exit codes.

Verification stops at the first failed check, and the result's other fields are then empty. The
checks are in `tallystick.network.proofs.verifier`.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final, TypeAlias, TypeVar

from tallystick.network.proofs.payment_details import ACTION_RESULTS, Action, Payment, PaymentFields
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason

EXIT_VERIFIED: Final = 0
"""Exit code for a valid proof of a final outcome: settled, rejected, expired or never ordered."""
EXIT_NOT_VERIFIED: Final = 1
"""The exit code for a proof that is invalid or unreadable."""
EXIT_INTERIM: Final = 3
"""Exit code for a valid proof that the payment was still pending at the proof's height."""

T = TypeVar("T")
Step: TypeAlias = tuple[str, Callable[[], str]]
"""A named check. Its function returns a success message or raises `Refused`."""


@dataclass(frozen=True, slots=True)
class Check:
    """The result of one verification step.

    Attributes:
        name: The step's stable name, such as "certificate".
        ok: Whether the step passed.
        sentence: Why the step passed or failed. Also available as `message`.
    """

    name: str
    ok: bool
    sentence: str

    @property
    def message(self) -> str:
        """A human-readable explanation of why the step passed or failed. An alias of `sentence`."""
        return self.sentence


@dataclass(frozen=True, slots=True)
class Verdict(PaymentFields):
    """The result of verifying a receipt or another proof.

    `ok` means that the proof is authentic, not that a payment succeeded. Check `paid`, and read
    `payer`, `payee`, `amount`, `asset` and `id` to see which payment the proof covers. If `ok` is
    False, the optional fields are None.

    Attributes:
        ok: Whether every check passed.
        exit_code: 0 for a final result, 3 for an interim one, or 1 if verification failed.
        checks: The checks that ran, in order, ending with the first failure if there is one.
        height: The height of the proven block.
        status: The transaction's status, or None if the proof is not a receipt.
    """

    ok: bool
    exit_code: int
    checks: tuple[Check, ...]
    assurance: str | None = None
    """The fault model behind the proof.

    "BFT": the proof can be false only if at least a third of the validators signed something false.
    "CFT": a majority signed and validators are assumed only to crash, so a single malicious
    validator can forge the proof.
    """
    height: int | None = None
    time_ms: int | None = None
    """The block time, in milliseconds since the Unix epoch."""
    status: Status | None = None
    reason: RejectReason | None = None
    """Why the transaction did not settle. None if it settled or the proof is not a receipt."""
    consumed: bool | None = None
    """Whether this outcome applies to the transaction's digest.

    False means that the account's keys did not sign this copy, which any party could have sent. The
    payer's own transaction may then still be ordered and settle.
    """
    payment: Payment | None = None
    """The payment details, or None for a non-payment. The money moved only if `status` is
    SETTLED.

    If the payment has several legs, this is the leg that matched the expected values, or None if
    you passed no expected values.
    """
    legs: tuple[Payment, ...] = ()
    """Every leg that the transaction pays. For a capture, the leg shows the captured amount."""
    counterparty_legs: tuple[Payment, ...] = ()
    """For a side of a deal, the legs that the other side pays. They settle together with `legs`,
    but the other side's receipt records them.
    """
    action: Action | None = None
    """What the transaction does to a pending payment, such as "void". None for other types."""

    def __bool__(self) -> bool:
        """Return False if verification failed, or if it proves a transaction that did not settle.

        A void or a non-inclusion proof is true, although it is not `paid`.
        """
        return self.ok and self.status in (None, Status.SETTLED)

    @property
    def paid(self) -> bool:
        """Whether the proof shows that a payee received money. Check the payee and amount too."""
        return self.ok and self.status is Status.SETTLED and bool(self.legs)

    @property
    def reserved(self) -> bool:
        """Whether the proof shows that the payer's funds were reserved as of `height`."""
        return self.ok and self.status is Status.HELD

    @property
    def failed(self) -> Check | None:
        """The check that failed, or None if verification succeeded."""
        return None if self.ok else self.checks[-1]

    @property
    def id(self) -> PaymentId | None:
        """The 32-byte payment id, or None for a non-payment. `to_payment_id` converts a reference
        to this form.
        """
        return None if self.payment is None else self.payment.id

    def __str__(self) -> str:
        if self.failed is not None:
            return f"not verified ({self.failed.name}): {self.failed.sentence}"
        status_text = self.status.name.lower() if self.status else "genuine"
        if self and self.action:
            status_text = ACTION_RESULTS[self.action]
        reason_text = f" ({self.reason.code})" if self.reason else ""
        legs = (self.payment,) if self.payment else self.legs
        legs_text = f": {'; '.join(map(str, legs))}" if legs else ""
        return f"verified, {status_text}{reason_text}{legs_text}, height {self.height}"


def require_proof(condition: bool, message: str) -> None:
    """Raise `Refused(BAD_PROOF)` with the message `message` if `condition` is false."""
    if not condition:
        raise Refused(RejectReason.BAD_PROOF, message)


def run_checks(steps: Iterable[Step]) -> tuple[Check, ...]:
    """Run verification steps in order until one fails, and return their results."""
    checks = []
    for name, step in steps:
        try:
            checks.append(Check(name, True, step()))
        except Refused as refusal:
            checks.append(Check(name, False, refusal.detail))
            break
    return tuple(checks)


def check_well_formed(codec: Codec[T], value: T) -> str:
    """Validate an in-memory struct's types and limits by encoding and decoding it."""
    require_proof(
        codec.decode(codec.encode(value)) == value,
        "the proof has a field with an invalid type or value",
    )
    return "every field has a valid type and is within its limits"
