"""The result of a verification: each check in order, with a sentence that says why it holds or fails.

Decided here: the first check that fails ends the verdict, whose other fields are then empty; the exit codes. Not here: the checks (`verify`).
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final, TypeAlias, TypeVar

from tallystick.network.proofs.payment import Paying, Payment
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.faults import Refused
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reasons import RejectReason

EXIT_VERIFIED: Final = 0
"""Genuine and final: settled, rejected, expired, or never ordered, as the verdict says."""
EXIT_NOT_VERIFIED: Final = 1
"""Not genuine, or not readable."""
EXIT_INTERIM: Final = 3
"""Genuine, but true "as of height h" only: the payment waits, and how it ends is not known yet."""

T = TypeVar("T")
Step: TypeAlias = tuple[str, Callable[[], str]]
"""A check: its name, and a function that returns a sentence why it holds, or raises `Refused` with why it fails."""


@dataclass(frozen=True, slots=True)
class Check:
    """One check: its name, whether it held, and a sentence that says why."""

    name: str
    ok: bool
    sentence: str


@dataclass(frozen=True, slots=True)
class Verdict(Paying):
    """The checks in order, and what the evidence proves. Unless `ok`, the other fields are None.

    `ok` says that the evidence is genuine. Read `payer`, `payee`, `amount`, `asset` and `id` to see which payment it is about.
    """

    ok: bool
    exit_code: int
    checks: tuple[Check, ...]
    assurance: str | None = None
    """BFT: false only if at least a third of the members signed something false. CFT: the members only crash, and a
    majority signed; one that lies can make it false."""
    height: int | None = None
    time_ms: int | None = None
    """The block's time."""
    status: Status | None = None
    reason: RejectReason | None = None
    """Why it was not settled; None when settled, or when the verdict is about an account or an absence."""
    consumed: bool | None = None
    """Whether this outcome is the digest's own. False: the account's keys did not sign these bytes, which
    anybody may have sent, so the payer's transaction may still be ordered and settle."""
    payment: Payment | None = None
    """What the signed bytes pay; None for those that move no money. It was paid only if `status` says settled."""

    def __bool__(self) -> bool:
        """Return False if verification failed, or if it proves a payment that did not settle."""
        return self.ok and self.status in (None, Status.SETTLED)

    @property
    def failed(self) -> Check | None:
        """The check that did not hold."""
        return None if self.ok else self.checks[-1]

    @property
    def id(self) -> PaymentId | None:
        """Under which the payer paid: 32 bytes; `payment.id_of` gives those of a reference."""
        return None if self.payment is None else self.payment.id

    def __str__(self) -> str:
        if self.failed is not None:
            return f"not verified ({self.failed.name}): {self.failed.sentence}"
        what = self.status.name.lower() if self.status else "genuine"
        why = f" ({self.reason.code})" if self.reason else ""
        paid = f": {self.payment}" if self.payment else ""
        return f"verified, {what}{why}{paid}, height {self.height}"


def expect(condition: bool, sentence: str) -> None:
    """`Refused(BAD_PROOF)` with the sentence, unless the condition holds."""
    if not condition:
        raise Refused(RejectReason.BAD_PROOF, sentence)


def run(steps: Iterable[Step]) -> tuple[Check, ...]:
    """The checks of `steps`, up to the first that fails."""
    checks = []
    for name, step in steps:
        try:
            checks.append(Check(name, True, step()))
        except Refused as refusal:
            checks.append(Check(name, False, refusal.detail))
            break
    return tuple(checks)


def well_formed(codec: Codec[T], value: T) -> str:
    """Structs made in memory are not checked against their bounds; decoding them is."""
    expect(codec.decode(codec.encode(value)) == value, "the evidence is not of its own form")
    return "every field is of its type and within its bounds"
