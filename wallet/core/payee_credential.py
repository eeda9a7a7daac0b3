"""An account's badge: its bank signs whose account it is, so that a payer sees whom he pays.

Signed is an EIP-712 digest under the network's domain (`network.wire.eip712.BADGE`), by as many keys of the bank's root account as its
threshold says. Every payment request carries the payee's badge. Not here: that the name is right, which the bank checks; which keys the
bank has today (`wallet.verification.payee_credentials`).
"""

from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct, structs

from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, ParticipantEntry
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.keys import verify_spend
from tallystick.network.wire.membership import Name
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.text_checks import is_name
from tallystick.network.wire.transactions import Bytes20, SignatureBytes
from tallystick.wallet.core.text_token import ShortText
from tallystick.wallet.errors import own_errors

NAME_LENGTH_MAX: Final = 64
"""Characters, as in the genesis document."""
TIME_S_MAX: Final = bounds.TIME_MS_MAX // 1_000
TimeS = Annotated[int, Meta(ge=0, le=TIME_S_MAX)]
"""Seconds since 1970: five bytes where milliseconds take nine."""


class Badge(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Whose account it is, in the words of its bank."""

    account: Bytes20
    bank: Annotated[int, Meta(ge=0, lt=2**32)]
    """The participant's number in the genesis document."""
    name: Name
    """Of the account's holder."""
    until_s: TimeS
    signatures: Annotated[
        tuple[SignatureBytes, ...], Meta(min_length=1, max_length=bounds.SIGNATURES_MAX)
    ]

    def __str__(self) -> str:
        return _TEXT.write(self)

    @staticmethod
    @own_errors
    def read(text: str) -> "Badge":
        """The badge of a text. `NotSent` if it is none, or only a part of one."""
        return _TEXT.read(text)


_TEXT: Final = ShortText(Codec(Badge, bytes_max=1_024), "TALLYSTICK-BADGE", "a badge")


class RootKeys(NamedTuple):
    """Who signs for a bank."""

    keys: frozenset[bytes]
    threshold: int

    @staticmethod
    def of(bank: ParticipantEntry) -> "RootKeys":
        """Return those of the genesis document."""
        return RootKeys(frozenset(bank.keys), bank.threshold)


def badge_digest(
    digester: Digester, account: bytes, bank: int, name: str, until_s: int
) -> TxDigest:
    """The 32 bytes that the bank signs."""
    return digester.badge(account, bank, name, until_s * 1_000)


def bank_of(genesis: Genesis, number: int) -> ParticipantEntry:
    """The bank that a badge names. `Refused` if the network has none of this number."""
    for participant in genesis.participants:
        if participant.id == number:
            return participant
    raise Refused(RejectReason.BAD_FIELD, f"the badge is of bank {number}, which is not listed")


@own_errors
def check_name(name: object) -> str:
    """The holder's name. `NotSent` unless it shows what it says."""
    if not isinstance(name, str) or not 1 <= len(name) <= NAME_LENGTH_MAX or not is_name(name):
        detail = f"a name has 1 to {NAME_LENGTH_MAX} characters that show, with no space at an end"
        raise Refused(RejectReason.BAD_FIELD, detail)
    return name


@own_errors
def check_badge(badge: Badge, genesis: Genesis, now_ms: int) -> ParticipantEntry:
    """Return the bank that the badge names. `NotSent` if the badge has ended or its name does not show. Signatures are not looked at."""
    bank = bank_of(genesis, badge.bank)
    check_name(badge.name)
    if badge.until_s * 1_000 < now_ms:
        detail = "the badge has ended: ask the payee for a new request"
        raise Refused(RejectReason.BAD_FIELD, detail)
    return bank


def is_signed(badge: Badge, root: RootKeys, digester: Digester) -> bool:
    """Return whether enough of these keys have signed the badge."""
    digest = badge_digest(digester, badge.account, badge.bank, badge.name, badge.until_s)
    signed = {
        key for key in root.keys for each in badge.signatures if verify_spend(key, digest, each)
    }
    return len(signed) >= root.threshold


@own_errors
def check_signed(
    badge: Badge, bank: str, root: RootKeys, digester: Digester, which: str = "of today"
) -> None:
    """Raise `NotSent` unless enough of these keys of the bank have signed the badge. `which`: what the refusal calls the keys."""
    if not is_signed(badge, root, digester):
        detail = (
            f"{bank} has not signed whose account this is with its keys {which}: it may be anybody's."
            " Unless you have paid already, ask the payee for a request with a new badge"
        )
        raise Refused(RejectReason.BAD_SIGNATURE, detail)


def joined(one: Badge, other: Badge) -> Badge:
    """The badge with the signatures of both. `Refused` unless both say the same."""
    if structs.replace(one, signatures=other.signatures) != other:
        raise Refused(RejectReason.BAD_FIELD, "the two badges do not say the same")
    return structs.replace(one, signatures=tuple(sorted({*one.signatures, *other.signatures})))
