"""A hub's card: where other banks' hubs reach it, by which keys they know it and seal for it, signed by its bank's root account.

Signed is an EIP-712 digest under the network's domain (`network.wire.eip712.HUB_CARD`), by as many of the root account's keys as its
threshold says. Which keys these are today says the ledger (`root_keys`): a card that was signed by earlier ones counts no more.
"""

import re
from collections.abc import Collection
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct, structs

from tallystick.network.wire import bounds as wire_bounds
from tallystick.network.wire import json_codec
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.keys import verify_spend
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Bytes32, Chain, SignatureBytes, TimeMs
from tallystick.services.iso.interbank import bounds

BankNumber = Annotated[int, Meta(ge=0, lt=2**32)]
"""A participant's number in the genesis document."""


class Card(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """What other banks must know of a hub."""

    format: Literal["tallystick/hub-card"]
    version: Literal[1]
    chain: Chain
    bank: BankNumber
    made_ms: TimeMs
    """Of two cards of one bank the newer one counts."""
    url: Annotated[str, Meta(min_length=9, max_length=bounds.URL_LENGTH_MAX)]
    """`https://HOST:PORT`, nothing behind it."""
    tls_key_hash: Bytes32
    """SHA-256 of the SubjectPublicKeyInfo of the key that answers there."""
    sealing_key: Bytes32
    """X25519: for whoever sends it something."""
    signing_key: Bytes32
    """Ed25519: signs what the hub sends and acknowledges."""
    signatures: Annotated[
        tuple[SignatureBytes, ...], Meta(max_length=wire_bounds.SIGNATURES_MAX)
    ] = ()

    @property
    def fingerprint(self) -> bytes:
        """32 bytes that stand for what the card says, whoever has signed it."""
        return _FINGERPRINT.hash(CARD.encode(structs.replace(self, signatures=())))


CARD: Final = Codec(Card, bounds.CARD_BYTES_MAX)
_FINGERPRINT: Final = Tag(b"tallystick/hub-card")
_URL: Final = re.compile(r"https://(\[[0-9a-fA-F:.]+\]|[a-zA-Z0-9.-]+):(?P<port>[0-9]{1,5})")


def card_digest(digester: Digester, card: Card) -> TxDigest:
    """The 32 bytes that the bank's root keys sign."""
    return digester.hub_card(
        card.bank, card.made_ms, card.url, card.tls_key_hash, card.sealing_key, card.signing_key
    )


def card_to_bytes(card: Card) -> bytes:
    """The file: JSON with names, bytes as lower-case hex."""
    return json_codec.to_json(card)


def card_from_bytes(data: bytes) -> Card:
    """The card of a file. `Refused` if it is none."""
    try:
        return json_codec.from_json(data, Card, 3 * bounds.CARD_BYTES_MAX)
    except Refused as refused:
        raise Refused(refused.reason, f"this is no card of a hub: {refused.detail}") from None


def check_card(
    card: Card, digester: Digester, keys: Collection[bytes], threshold: int, now_ms: int
) -> None:
    """`Refused` unless the card is for this network and signed by `threshold` of these keys, which are those of its bank's root account now."""
    if card.chain != digester.domain.chain:
        raise Refused(RejectReason.WRONG_CHAIN, "the card is for another network")
    check_url(card.url)
    if card.made_ms > now_ms + bounds.CLOCK_MS:
        raise Refused(
            RejectReason.BAD_FIELD, "the card was made in the future: compare the two clocks"
        )
    signed = signers_of(card, digester, keys)
    if len(signed) < threshold:
        detail = (
            f"the card has {len(signed)} of the {threshold} signatures that it needs by the keys which bank {card.bank}'s root account has"
            " today: ask that bank for a new card"
        )
        raise Refused(RejectReason.BAD_SIGNATURE, detail)


def signers_of(card: Card, digester: Digester, keys: Collection[bytes]) -> set[bytes]:
    """Which of these keys have signed the card."""
    digest = card_digest(digester, card)
    return {key for key in keys for each in card.signatures if verify_spend(key, digest, each)}


def joined(one: Card, other: Card) -> Card:
    """The card with the signatures of both. `Refused` unless both say the same."""
    if one.fingerprint != other.fingerprint:
        raise Refused(RejectReason.BAD_FIELD, "the two cards do not say the same")
    signatures = tuple(sorted({*one.signatures, *other.signatures}))
    return structs.replace(one, signatures=signatures)


def check_url(url: str) -> str:
    """The address. `Refused(BAD_FIELD)` unless it is `https://HOST:PORT`."""
    found = _URL.fullmatch(url)
    if found is None or not 0 < int(found["port"]) < 65_536 or len(url) > bounds.URL_LENGTH_MAX:
        raise Refused(
            RejectReason.BAD_FIELD,
            f"{url!r} is no hub's address: it is https://HOST:PORT, as in https://iso.bank.example:7691",
        )
    return url
