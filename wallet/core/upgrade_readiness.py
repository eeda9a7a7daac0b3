"""Verifies the validators' readiness signatures for a protocol upgrade, and describes what each
protocol level adds.

`wallet.reads.protocol_level` collects the signatures from the nodes, and
`contracts.protocol_levels` defines the levels.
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
from tallystick.wallet.errors import raises_sdk_errors

REPLACE_SEED_COMMAND: Final = "tallystick account replace-seed --as {bank}"

LEVEL_FEATURES: Final[Mapping[int, tuple[str, ...]]] = {
    2: (
        "AML limits, tiers of accounts, assets and roles can be changed while the network runs: `tallystick change`",
    ),
    3: (
        (
            "a payment that breaches an AML rule can be held for review by the payer's bank, up "
            "to the limit of rule R02"
        ),
        (
            "banks appoint reviewers and set a threshold for dual approval; approved services can "
            "submit attestations about payments"
        ),
        (
            "apps built on an earlier release reject the receipts of such payments as invalid: "
            "upgrade them first"
        ),
    ),
    4: (
        "limits per account or customer, over up to a month, that apply to every kind of payment",
        "banks set their own stricter limits, and restrict accounts and customers",
        "the freeze authority restricts accounts and seizes money under a legal order",
        "a network or bank can require a second person to endorse each change of limits",
        (
            "payments can be rejected with the new reasons DECLINED and LIMIT_EXCEEDED: upgrade "
            "apps and services first"
        ),
    ),
    5: (
        "split payments, authorization and capture, and delivery versus payment",
        "a payment can be held for review for up to 30 days, and an issuer can redeem its units",
        "apps built on an earlier release cannot verify the new payments: upgrade payees first",
    ),
    6: (
        "a bank's payment without funds can wait in a queue, and is netted against other payments",
        "an asset can have a business day with cut-offs, which apply only to such payments",
        "upgrade gateways and the books service first; apps that only pay are not affected",
    ),
    7: (
        "dual approval needs two people; below this level, one reviewer can seize money alone",
        "a bank cannot answer for the network's screening, or seize past the network's limits",
        "a sanctions hit pauses pending payments, and a confirmed hit freezes the customer",
        "orders block each asset separately, and the freeze authority can reach reserved funds",
        (
            "every interbank payment of a root or settlement account obeys the close and the "
            "urgent queue, so a plain payment can be rejected where it used to settle"
        ),
        "money that a void, an expiry or a partial capture releases stops counting towards limits",
        "one bank's unfunded payments no longer reduce what netting settles for other banks",
        "a bank can delegate opening accounts, issuing and payee credentials to other accounts",
        "an account with several keys can let one key pay up to its signing limits",
        "the governor can admit, suspend and retire banks, and change an asset's issuer and cap",
        (
            "the governor can replace a bank's root keys unless the bank objects within 7 days, so "
            "each bank must watch for proposals"
        ),
        "validator keys can be rotated, and the governor can permit more than 64 validator changes",
        "the execution time and the size of every block are limited",
        (
            "each bank must then run `tallystick account replace-seed`; until it has, other banks "
            "can work out its root account's balances and daily totals"
        ),
        "upgrade every books service first; apps that support level 6 keep working",
    ),
    8: (
        "clearing a hit or releasing a bank's own hold no longer waives the network's limits",
        "a paused payment that expires or is denied leaves its amount blocked",
        "an attester can block one payment's amount on a settlement account, also an incoming one",
        "a late clear result releases a payment that was held only because the result was missing",
        "one key of an account with signing limits can cancel a queued or held payment",
        "a second key or a reviewer that one person adds counts as a second person after 7 days",
        "a recovery of root keys vacates the bank's roles and reviewers",
        "a bank cannot take a network role by replacing keys, or escape its validator's removal",
        "upgrade every books service first; apps that support level 7 keep working",
    ),
    9: (
        "signing limits can name the keys that may use them",
        "under dual approval, lifting or lowering a restriction takes two reviewers",
        "so does a link that involves a restricted customer, a reviewer or a role holder",
        "two people can undo a link",
        "a hit on an unfunded payment no longer blocks other money on a bank's own account",
        "a bank with recovered root keys can restrict and rekey its accounts while suspended",
        "upgrade every books service first; apps that support level 8 keep working",
    ),
    10: (
        "a bank's own account can have 100,000 blocked amounts and 100,000 held payments",
        "where a screening rule applies to it, the attester can block any part of its free funds",
        "the attester's freeze of a customer always fits, whatever reviewers have restricted",
        (
            "upgrade every books service, fraud service and gateway first; apps that support "
            "level 9 keep working"
        ),
    ),
}
"""User-facing descriptions of what each protocol level adds."""

FILE_BYTES_MAX: Final = 512 * 1024
"""Maximum size of a readiness file. 64 validators take 20 kB per level."""

_Hex = Annotated[str, msgspec.Meta(pattern="^([0-9a-f]{2})*$", max_length=128)]


class ReadyAnswer(msgspec.Struct, frozen=True):
    """One validator's signed statement that it is ready for a protocol level, as returned by its
    node and stored in files.
    """

    member: Annotated[int, msgspec.Meta(ge=0, lt=2**16)]
    level: Annotated[int, msgspec.Meta(ge=2, lt=2**16)]
    meaning: _Hex
    """Hash of the level's definition (32 bytes, in hex)."""
    until_ms: Annotated[int, msgspec.Meta(ge=0, lt=2**53)]
    signature: _Hex
    """Signature by the validator's vote key (64 bytes, in hex)."""


class _ReadinessFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    format: Literal["tallystick/ready"]
    version: Literal[1]
    ready: Annotated[tuple[ReadyAnswer, ...], msgspec.Meta(max_length=1024)]


@dataclass(frozen=True, slots=True)
class Readiness:
    """Which validators have signed a statement that they support a protocol level, and which have
    not.
    """

    level: int
    meaning: bytes
    """The 32-byte hash of the level's definition that the ready validators signed. Empty if none is
    ready.
    """
    ready: tuple[Ready, ...]
    """The verified signatures, one per validator, in ascending order of validator id."""
    missing: Mapping[int, str]
    """The reason why each remaining validator is not ready, by validator id."""
    wanted: int
    """Number of ready validators required for the upgrade."""
    quorum: int
    """Number of validators required to settle payments."""

    @property
    def enough(self) -> bool:
        """Whether enough validators are ready for the upgrade."""
        return len(self.ready) >= self.wanted

    @property
    def survives(self) -> int:
        """Number of ready validators that can fail after the upgrade without stopping the
        network.
        """
        return max(0, len(self.ready) - self.quorum)

    @property
    def until_ms(self) -> int:
        """The deadline for including the upgrade in a block, in Unix milliseconds, or 0 if no
        validator is ready.
        """
        return min((signature.until_ms for signature in self.ready), default=0)


def required_ready_count(members: MemberSet) -> int:
    """Return how many validators must be ready for a protocol upgrade: one more than a quorum,
    capped at the total number of validators.
    """
    return min(len(members), members.quorum + 1)


def verify_readiness(
    level: int,
    answers: Iterable[ReadyAnswer],
    members: MemberSet,
    chain: int,
    lane: int,
    now_ms: int,
    absence_reasons: Mapping[int, str] | None = None,
) -> Readiness:
    """Verify the validators' readiness signatures for `level`.

    A validator is reported as missing, with a reason, if its signature is invalid or expired, or
    covers a different definition of the level than most others. `absence_reasons` gives the reasons
    for validators that did not respond.
    """
    errors = {int(member): "its node was not queried" for member in members.ids}
    errors.update(absence_reasons or {})
    valid_answers: dict[int, ReadyAnswer] = {}
    # Signatures for `level` come last, so that their errors are the ones reported.
    for answer in sorted(answers, key=lambda answer: answer.level == level):
        error = _find_signature_error(answer, level, members, chain, lane, now_ms)
        if error is None:
            previous_answer = valid_answers.get(answer.member)
            if previous_answer is None or answer.until_ms >= previous_answer.until_ms:
                valid_answers[answer.member] = answer
        elif answer.member in errors and answer.member not in valid_answers:
            errors[answer.member] = error
    # Only signatures for the most common definition of the level count.
    hash_counts = Counter(answer.meaning for answer in valid_answers.values())
    level_hash = max(sorted(hash_counts), key=lambda digest: hash_counts[digest], default="")
    signatures = []
    for member, answer in sorted(valid_answers.items()):
        if answer.meaning == level_hash:
            signatures.append(
                Ready(NodeId(member), answer.until_ms, bytes.fromhex(answer.signature))
            )
            errors.pop(member, None)
        else:
            errors[member] = f"its release defines level {level} differently from the others"
    missing_reasons = {
        member: errors[member] for member in sorted(errors) if NodeId(member) in members
    }
    return Readiness(
        level,
        bytes.fromhex(level_hash),
        tuple(signatures),
        missing_reasons,
        required_ready_count(members),
        members.quorum,
    )


def _find_signature_error(
    answer: ReadyAnswer, level: int, members: MemberSet, chain: int, lane: int, now_ms: int
) -> str | None:
    """Return the reason why the ledger would not count a readiness signature, or None if it
    would.
    """
    key = members.vote_keys.get(NodeId(answer.member))
    if key is None:
        return "it is not a validator"
    if answer.level != level:
        return f"it signed for level {answer.level}"
    if answer.until_ms <= now_ms:
        return "its signature has expired; request a new one"
    level_hash = bytes.fromhex(answer.meaning)
    signature = bytes.fromhex(answer.signature)
    if len(level_hash) != 32 or len(signature) != 64:
        return "its signature is invalid"
    message = ready_message(chain, lane, level, level_hash, answer.until_ms)
    return None if verify_vote(key, message, signature) else "its signature is invalid"


def to_readiness_responses(upgrade_readiness: Readiness) -> tuple[ReadyAnswer, ...]:
    """Convert verified readiness signatures back to the form that nodes return."""
    return tuple(
        ReadyAnswer(
            entry.member,
            upgrade_readiness.level,
            upgrade_readiness.meaning.hex(),
            entry.until_ms,
            entry.signature.hex(),
        )
        for entry in upgrade_readiness.ready
    )


def encode_readiness_file(answers: Iterable[ReadyAnswer]) -> bytes:
    """Encode readiness signatures as a JSON file."""
    file = _ReadinessFile("tallystick/ready", 1, tuple(answers))
    return msgspec.json.format(msgspec.json.encode(file), indent=1) + b"\n"


@raises_sdk_errors
def decode_readiness_file(content: bytes) -> tuple[ReadyAnswer, ...]:
    """Decode a readiness file without verifying its signatures; `verify_readiness` does that.
    Raises `NotSent` if the file is malformed.
    """
    try:
        return msgspec.json.decode(content, type=_ReadinessFile).ready
    except (msgspec.DecodeError, ValueError) as error:
        raise Refused(
            RejectReason.MALFORMED, f"not a file written by `network level ready`: {error}"
        ) from None
