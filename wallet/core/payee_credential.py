"""Payee credentials, in which a bank certifies who owns an account so that payers can see
whom they pay.

The bank signs an EIP-712 digest in the network's domain with a threshold of the keys of its root
account or of its credential signer.

Every payment request includes the payee's credential. The bank is responsible for checking
the name. `wallet.verification.payee_credentials` looks up the bank's current keys.
"""

from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct, structs

from tallystick.network.wire import bounds
from tallystick.network.wire.bank_directory import Bank, Banks
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.errors import Refused, bad_field_error
from tallystick.network.wire.genesis import ParticipantEntry
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.keys import verify_spend_signature
from tallystick.network.wire.membership import Name
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.text_checks import is_valid_name
from tallystick.network.wire.transactions import Bytes20, SignatureBytes
from tallystick.wallet.core.text_token import TextTokenCodec
from tallystick.wallet.errors import raises_sdk_errors

NAME_LENGTH_MAX: Final = 64
"""Maximum length of a name in characters, the same as in the genesis document."""
TIME_S_MAX: Final = bounds.TIME_MS_MAX // 1_000
TimeS = Annotated[int, Meta(ge=0, le=TIME_S_MAX)]
"""Unix time in seconds, which encodes in five bytes instead of nine for milliseconds."""


class PayeeCredential(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A payee credential: a bank's signed statement of who owns an account.

    `str(credential)` returns its text form, which `PayeeCredential.read` parses.

    Attributes:
        account: The 20-byte account id.
        until_s: Expiry time in Unix seconds.
        signatures: Signatures by keys of the bank's root account or of its credential signer.
    """

    account: Bytes20
    bank: Annotated[int, Meta(ge=0, lt=2**32)]
    """The bank's participant id."""
    name: Name
    """The account holder's name."""
    until_s: TimeS
    signatures: Annotated[
        tuple[SignatureBytes, ...], Meta(min_length=1, max_length=bounds.SIGNATURES_MAX)
    ]

    def __str__(self) -> str:
        return _TEXT.write(self)

    @staticmethod
    @raises_sdk_errors
    def read(text: str) -> "PayeeCredential":
        """Parse a payee credential. The signatures are not verified.

        Args:
            text: The credential's text form, which starts with `TALLYSTICK-BADGE:`.

        Returns:
            The credential.

        Raises:
            NotSent: The text is not a credential, or is incomplete or mistyped.
        """
        return _TEXT.read(text)


_TEXT: Final = TextTokenCodec(
    Codec(PayeeCredential, bytes_max=1_024), "TALLYSTICK-BADGE", "a badge"
)


class RootKeys(NamedTuple):
    """The keys and signature threshold of a bank's root account."""

    keys: frozenset[bytes]
    threshold: int
    credential_signer: "RootKeys | None" = None
    """Those of the account that has the bank's role `credential-signer`, if any."""

    @staticmethod
    def from_participant(bank: ParticipantEntry) -> "RootKeys":
        """Return the bank's keys as listed in the genesis document or its admission."""
        return RootKeys(frozenset(bank.keys), bank.threshold)


def credential_digest(
    digester: Digester, account: bytes, bank: int, name: str, until_s: int
) -> TxDigest:
    """Return the 32-byte digest that a bank signs to issue a payee credential."""
    return digester.payee_credential_digest(account, bank, name, until_s * 1_000)


@raises_sdk_errors
def get_issuing_bank(banks: Banks, number: int) -> Bank:
    """Return the bank with id `number`. Raises `NotSent` if the directory has none."""
    if bank := banks.get(number):
        return bank
    raise bad_field_error(
        f"the payee credential was issued by bank {number}, which is not on this network"
    )


@raises_sdk_errors
def check_name(name: object) -> str:
    """Validate and return an account holder's name. Raises `NotSent` for a wrong length, invisible
    characters or surrounding spaces.
    """
    if (
        not isinstance(name, str)
        or not 1 <= len(name) <= NAME_LENGTH_MAX
        or not is_valid_name(name)
    ):
        detail = (
            f"the name must be 1 to {NAME_LENGTH_MAX} visible characters, without leading or "
            "trailing spaces"
        )
        raise bad_field_error(detail)
    return name


@raises_sdk_errors
def check_payee_credential(badge: PayeeCredential, now_ms: int) -> None:
    """Check a payee credential's name and expiry.

    Raises `NotSent` if either is invalid. The signatures are not verified.
    """
    check_name(badge.name)
    if badge.until_s * 1_000 < now_ms:
        detail = "the payee credential has expired; ask the payee for a new request"
        raise bad_field_error(detail)


def has_enough_signatures(badge: PayeeCredential, root: RootKeys, digester: Digester) -> bool:
    """Return whether the root account or the credential signer has signed with enough keys."""
    delegate = root.credential_signer
    if delegate is not None and has_enough_signatures(badge, delegate, digester):
        return True
    digest = credential_digest(digester, badge.account, badge.bank, badge.name, badge.until_s)
    signers = {
        key
        for key in root.keys
        for signature in badge.signatures
        if verify_spend_signature(key, digest, signature)
    }
    return len(signers) >= root.threshold


@raises_sdk_errors
def check_credential_signatures(
    badge: PayeeCredential,
    bank_name: str,
    root_keys: RootKeys,
    digester: Digester,
    key_origin: str = "current",
) -> None:
    """Raise `NotSent` unless enough of the bank's keys have signed the payee credential.

    `key_origin` describes the keys in the error message, such as "current".
    """
    if not has_enough_signatures(badge, root_keys, digester):
        advice = (
            "Verify the request online, where the bank's current keys are known"
            if key_origin != "current"
            else "Unless you have already paid, ask the payee for a request with a new credential"
        )
        detail = (
            f"the payee credential is not signed by {bank_name}'s {key_origin} keys, so the account "
            f"could belong to anyone. {advice}"
        )
        raise Refused(RejectReason.BAD_SIGNATURE, detail)


def merge_credential_signatures(first: PayeeCredential, second: PayeeCredential) -> PayeeCredential:
    """Merge the signatures of two copies of a payee credential. Raises `Refused` if their other
    fields differ.
    """
    if structs.replace(first, signatures=second.signatures) != second:
        raise bad_field_error(
            "cannot merge the signatures: the two payee credentials have different contents"
        )
    return structs.replace(first, signatures=tuple(sorted({*first.signatures, *second.signatures})))
