"""The signed descriptor in which an institution publishes its public keys and its node's address.

A founder's descriptor refers to the charter, and a later bank's to the genesis document. The
signatures prove that the author holds the listed keys, but not who the author is. The other parties
therefore compare the fingerprint over a separate channel.
"""

import re
from collections.abc import Iterator
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct
from msgspec.structs import replace

from tallystick.network.wire import bls, bounds
from tallystick.network.wire.blocks import Hash
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.genesis import ParticipantEntry
from tallystick.network.wire.keys import verify_spend_signature, verify_vote
from tallystick.network.wire.membership import BlsKey, BlsSignature, MemberId, Name, Participant
from tallystick.network.wire.text_checks import fold_name, is_valid_name
from tallystick.network.wire.transactions import Bytes16, KeyBytes

DESCRIPTOR_BYTES_MAX: Final = 64 * 1024
"""Maximum size of a descriptor file. A validator's takes about 3 kB."""

_DESCRIPTOR: Final = Tag(b"tallystick/descriptor")
_VOTE_KEY_BYTES: Final = 32

Port = Annotated[int, Meta(ge=0, lt=2**16)]


class KeySignature(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A signature by an account key (secp256k1) or a vote key (Ed25519)."""

    key: Annotated[bytes, Meta(min_length=_VOTE_KEY_BYTES, max_length=33)]
    signature: Annotated[bytes, Meta(min_length=64, max_length=64)]

    def is_valid_for(self, digest: bytes) -> bool:
        verify = verify_vote if len(self.key) == _VOTE_KEY_BYTES else verify_spend_signature
        return verify(self.key, digest, self.signature)


KeySignatures = Annotated[tuple[KeySignature, ...], Meta(max_length=bounds.SIGNATURES_MAX + 2)]


class ValidatorKeys(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A validator's public keys, apart from its TLS key."""

    vote_key: Hash
    checkpoint_key: BlsKey
    possession: BlsSignature


class NodeEntry(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A party's validator or observer. An observer has no address and no validator keys."""

    id: MemberId
    certificate: Annotated[str, Meta(max_length=8_192)]
    host: Annotated[str, Meta(max_length=254)]
    peer_port: Port
    api_port: Port
    validator: ValidatorKeys | None


class PartyDescriptor(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Everything that the other parties need to know about one institution."""

    format: Literal["tallystick/descriptor"]
    version: Literal[1]
    basis: Hash
    """The hash of the charter, or of the genesis document of a running network."""
    name: Name
    participant: Participant
    """The bank's number, or 0 for a party that only observes."""
    keys: Annotated[tuple[KeyBytes, ...], Meta(min_length=1, max_length=bounds.SIGNATURES_MAX)]
    """The root account's keys. A party that only observes signs the founding with them."""
    threshold: Annotated[int, Meta(ge=1, le=bounds.SIGNATURES_MAX)]
    seed: Bytes16
    """The root account's first seed. It is public, so the bank replaces it before it is funded."""
    governor_key: KeyBytes | None
    """The party's key in a joint governor."""
    encryption_key: Hash | None
    """The X25519 key with which a holder of a governor key receives the governor's secret seed."""
    node: NodeEntry | None
    token_keys: Annotated[str, Meta(max_length=8_192)]
    """The public keys of the party's token issuer, as a JSON Web Key Set."""
    identity_provider: Annotated[str, Meta(max_length=512)]
    """The URL of the party's OpenID Connect provider, or an empty string."""
    signatures: KeySignatures

    @property
    def digest(self) -> bytes:
        """The hash that every listed key signs. It covers all fields except the signatures."""
        return _DESCRIPTOR.hash(_CODEC.encode(replace(self, signatures=())))

    @property
    def fingerprint(self) -> str:
        return format_fingerprint(self.digest)

    @property
    def entry(self) -> ParticipantEntry:
        return ParticipantEntry(self.participant, self.name, self.keys, self.threshold, self.seed)

    @property
    def validator(self) -> ValidatorKeys | None:
        return None if self.node is None else self.node.validator

    @property
    def signing_keys(self) -> tuple[bytes, ...]:
        """The keys that must sign the descriptor."""
        vote_key = None if self.validator is None else self.validator.vote_key
        return tuple(key for key in (*self.keys, self.governor_key, vote_key) if key is not None)

    def matches_fingerprint(self, text: str) -> bool:
        return is_same_fingerprint(self.fingerprint, text)


_CODEC: Final = Codec(PartyDescriptor, bytes_max=DESCRIPTOR_BYTES_MAX)


def format_fingerprint(digest: bytes) -> str:
    """Return the first 128 bits of a hash in groups of four hex digits, for reading aloud."""
    return digest[:16].hex(" ", 2)


def is_same_fingerprint(fingerprint: str, typed_text: str) -> bool:
    """Compare a fingerprint with one that a user typed, ignoring separators and letter case."""
    return fingerprint.replace(" ", "") == re.sub("[^0-9a-z]", "", fold_name(typed_text))


def find_descriptor_errors(descriptor: PartyDescriptor) -> Iterator[str]:
    """Yield one message for each missing or invalid signature, and for each invalid field."""
    digest = descriptor.digest
    signatures = {signature.key: signature for signature in descriptor.signatures}
    if not all(signature.is_valid_for(digest) for signature in descriptor.signatures):
        yield "it was altered after it was signed: a signature does not match its content"
    for key in descriptor.signing_keys:
        if key not in signatures:
            yield f"it lacks the signature of its key {key.hex()}"
    if not is_valid_name(descriptor.name):
        yield "its name has non-printable characters, or a leading or trailing space"
    if list(descriptor.keys) != sorted(set(descriptor.keys)):
        yield "its keys are not unique and in ascending order"
    if descriptor.threshold > len(descriptor.keys):
        yield f"it requires {descriptor.threshold} signatures but has {len(descriptor.keys)} keys"
    validator = descriptor.validator
    if validator is None:
        return
    bls_key = validator.checkpoint_key
    if not (bls.is_valid_key(bls_key) and bls.verify_possession(bls_key, validator.possession)):
        yield "its checkpoint key has no valid proof of possession"
