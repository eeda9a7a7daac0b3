"""A level of the network, seen by its governor: what it brings in words, which members are ready for it, and whether they are enough.

Decided here: which members' signatures a raise takes. Not here: asking their nodes (`wallet.reads.protocol_level`), what a level is to a node (`contracts.protocol_levels`).
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Annotated, Final, Literal

import msgspec

from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Ready
from tallystick.network.wire.vote_signing import ready_message
from tallystick.wallet.errors import own_errors

BRINGS: Final[Mapping[int, tuple[str, ...]]] = {
    2: (
        "AML limits, tiers of accounts, assets and roles can be changed while the network runs: `tallystick change`",
        "releases from before 0.2.0 stop at the raise, and go on once 0.2.0 is installed",
        "no node can go back to a release from before 0.2.0",
    ),
    3: (
        "a payment to which an AML rule objects can wait for a person of the payer's bank, where a limit of rule R02 says so",
        "banks name who decides, and above which amount two must; approved services can say something about payments",
        "apps from before this release call the receipts of such payments false: renew them first",
    ),
}
"""What changes for people with each level."""

FILE_BYTES_MAX: Final = 64 * 1024
"""64 members take 16 kB."""

_Hex = Annotated[str, msgspec.Meta(pattern="^([0-9a-f]{2})*$", max_length=128)]


class ReadyAnswer(msgspec.Struct, frozen=True):
    """What one member's node signed. Answers of nodes and files have this form."""

    member: Annotated[int, msgspec.Meta(ge=0, lt=2**16)]
    level: Annotated[int, msgspec.Meta(ge=2, lt=2**16)]
    meaning: _Hex
    """32 bytes."""
    until_ms: Annotated[int, msgspec.Meta(ge=0, lt=2**53)]
    signature: _Hex
    """64 bytes."""


class _File(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    format: Literal["tallystick/ready"]
    version: Literal[1]
    ready: Annotated[tuple[ReadyAnswer, ...], msgspec.Meta(max_length=64)]


@dataclass(frozen=True, slots=True)
class Readiness:
    """Which members have signed that their nodes know a level."""

    level: int
    meaning: bytes
    """What these members mean by the level, 32 bytes; empty if there are none."""
    ready: tuple[Ready, ...]
    """Genuine, by ascending member, each once."""
    missing: Mapping[int, str]
    """Every other member → why."""
    wanted: int
    """How many a raise needs."""
    quorum: int
    """How many the network needs to settle."""

    @property
    def enough(self) -> bool:
        return len(self.ready) >= self.wanted

    @property
    def survives(self) -> int:
        """How many of the members that are ready may fail after the raise, while the others go on."""
        return max(0, len(self.ready) - self.quorum)

    @property
    def until_ms(self) -> int:
        """The raise must be in a block by then. 0 if nobody is ready."""
        return min((each.until_ms for each in self.ready), default=0)


def wanted_of(members: MemberSet) -> int:
    """How many members must be ready: one more than a quorum, or all."""
    return min(len(members), members.quorum + 1)


def readiness(
    level: int,
    answers: Iterable[ReadyAnswer],
    members: MemberSet,
    chain: int,
    lane: int,
    now_ms: int,
    why: Mapping[int, str] | None = None,
) -> Readiness:
    """Check what members signed. One that is not genuine, is over, or means something else by the level than most is missing, with its reason.

    `why`: what is known of members that gave no answer.
    """
    missing = {int(member): "its node was not asked" for member in members.ids} | dict(why or {})
    genuine: dict[int, ReadyAnswer] = {}
    for answer in answers:
        fault = _fault(answer, level, members, chain, lane, now_ms)
        if fault is None:
            genuine[answer.member] = max(
                answer, genuine.get(answer.member, answer), key=lambda each: each.until_ms
            )
        elif answer.member in missing and answer.member not in genuine:
            missing[answer.member] = fault
    meanings = Counter(answer.meaning for answer in genuine.values())
    meaning = max(sorted(meanings), key=lambda each: meanings[each], default="")
    ready = []
    for member, answer in sorted(genuine.items()):
        if answer.meaning == meaning:
            ready.append(Ready(NodeId(member), answer.until_ms, bytes.fromhex(answer.signature)))
            missing.pop(member, None)
        else:
            missing[member] = f"its release means something else by level {level} than the others"
    kept = {member: missing[member] for member in sorted(missing) if NodeId(member) in members}
    return Readiness(
        level, bytes.fromhex(meaning), tuple(ready), kept, wanted_of(members), members.quorum
    )


def _fault(
    answer: ReadyAnswer, level: int, members: MemberSet, chain: int, lane: int, now_ms: int
) -> str | None:
    """Why the ledger would not count this, or None."""
    key = members.vote_keys.get(NodeId(answer.member))
    if key is None:
        return "it is no member"
    if answer.level != level:
        return f"it signed for level {answer.level}"
    if answer.until_ms <= now_ms:
        return "what it signed is over: ask it again"
    meaning, signature = bytes.fromhex(answer.meaning), bytes.fromhex(answer.signature)
    if len(meaning) != 32 or len(signature) != 64:
        return "what it signed is not genuine"
    said = ready_message(chain, lane, level, meaning, answer.until_ms)
    return None if verify_vote(key, said, signature) else "what it signed is not genuine"


def answers_of(found: Readiness) -> tuple[ReadyAnswer, ...]:
    """The same signatures as nodes gave them."""
    return tuple(
        ReadyAnswer(
            each.member, found.level, found.meaning.hex(), each.until_ms, each.signature.hex()
        )
        for each in found.ready
    )


def to_bytes(answers: Iterable[ReadyAnswer]) -> bytes:
    """A file with what members signed: JSON."""
    file = _File("tallystick/ready", 1, tuple(answers))
    return msgspec.json.format(msgspec.json.encode(file), indent=1) + b"\n"


@own_errors
def from_bytes(content: bytes) -> tuple[ReadyAnswer, ...]:
    """Read such a file. `Refused` if it is none. What it holds is checked by `readiness`."""
    try:
        return msgspec.json.decode(content, type=_File).ready
    except (msgspec.DecodeError, ValueError) as error:
        raise Refused(
            RejectReason.MALFORMED, f"not a file of `network level ready`: {error}"
        ) from None
