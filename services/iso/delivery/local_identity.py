"""This gateway's descriptor and private keys, reloaded whenever their files change."""

from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.services.iso.interbank import envelope
from tallystick.services.iso.interbank.gateway_descriptor import (
    GatewayDescriptor,
    decode_descriptor,
)
from tallystick.services.iso.interbank.gateway_keys import GatewayKeys

CREATE_DESCRIPTOR_HINT = "create one with `tallystick iso descriptor`"

AcceptanceTimes = dict[tuple[bytes, bytes], int]
"""When messages were acknowledged, by payment id and commitment."""


class LocalGateway:
    """This gateway's own descriptor and private keys."""

    def __init__(self, card: Path, keys: Path) -> None:
        """Load both files, raising `OperationalError` if one is missing or they do not match."""
        self._files = card, keys
        self._loaded_stamps: tuple[object, ...] = ()
        self._card, self._keys = self._load_descriptor_and_keys()

    @property
    def card(self) -> GatewayDescriptor:
        self._reload_if_changed()
        return self._card

    @property
    def signing_key(self) -> Ed25519PrivateKey:
        """The private key for the descriptor's signing key."""
        return self._keys.signing[self._card.signing_key]

    @property
    def decryption_keys(self) -> dict[bytes, X25519PrivateKey]:
        """The private keys that decrypt envelopes, by public key."""
        self._reload_if_changed()
        return self._keys.opening

    def verify_acceptances(self, sender: int, batch: envelope.Batch) -> AcceptanceTimes:
        """Return the acknowledgements in another bank's batch that this gateway has signed."""
        times_ms: AcceptanceTimes = {}
        for notice in (item for item in batch.notices if item.name == envelope.ACCEPTANCE):
            proof = envelope.ACKNOWLEDGEMENT.decode(notice.document)
            terms = self._card.chain, sender, self._card.bank, notice.about, notice.notice
            is_own = proof.signing_key in self._keys.signing
            if is_own and envelope.is_valid_acknowledgement(proof, *terms):
                times_ms[notice.about, notice.notice] = proof.taken_ms
        return times_ms

    def _reload_if_changed(self) -> None:
        if self._read_file_stamps() != self._loaded_stamps:
            self._card, self._keys = self._load_descriptor_and_keys()

    def _load_descriptor_and_keys(self) -> tuple[GatewayDescriptor, GatewayKeys]:
        stamps = self._read_file_stamps()
        card_file, keys_file = self._files
        try:
            card = decode_descriptor(card_file.read_bytes())
        except OSError as error:
            raise OperationalError(f"{card_file}: {error.strerror}") from None
        except Refused as invalid:
            raise OperationalError(f"{card_file}: {invalid.detail}") from None
        keys = GatewayKeys.load(keys_file)
        if card.signing_key not in keys.signing or card.sealing_key not in keys.opening:
            raise OperationalError(
                f"{keys_file} does not contain the keys of {card_file}, so a new descriptor is "
                f"needed: {CREATE_DESCRIPTOR_HINT}"
            )
        self._loaded_stamps = stamps
        return card, keys

    def _read_file_stamps(self) -> tuple[object, ...]:
        """Return the modification time, inode and size of both files, to detect changes."""
        stamps = []
        for file in self._files:
            try:
                stat = file.stat()
            except OSError as error:
                raise OperationalError(
                    f"{file}: {error.strerror}; other banks need a gateway descriptor to reach this "
                    f"gateway: {CREATE_DESCRIPTOR_HINT}"
                ) from None
            stamps.append((stat.st_mtime_ns, stat.st_ino, stat.st_size))
        return tuple(stamps)
