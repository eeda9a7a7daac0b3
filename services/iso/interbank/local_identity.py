"""This gateway's descriptor and private keys, reloaded whenever their files change."""

from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.iso.interbank.gateway_descriptor import Card, card_from_bytes
from tallystick.services.iso.interbank.gateway_keys import GatewayKeys

CREATE_DESCRIPTOR_HINT = "create one with `tallystick iso card`"


class LocalGateway:
    """This gateway's own descriptor and private keys."""

    def __init__(self, card: Path, keys: Path) -> None:
        """Load both files, raising `OperationalError` if one is missing or they do not match."""
        self._files = card, keys
        self._read_at: tuple[object, ...] = ()
        self._card, self._keys = self._both()

    @property
    def card(self) -> Card:
        self._renew()
        return self._card

    @property
    def signing(self) -> Ed25519PrivateKey:
        """The private key for the descriptor's signing key."""
        return self._keys.signing[self._card.signing_key]

    @property
    def opening(self) -> dict[bytes, X25519PrivateKey]:
        """The private keys that decrypt envelopes, by public key."""
        self._renew()
        return self._keys.opening

    def _renew(self) -> None:
        if self._stamps() != self._read_at:
            self._card, self._keys = self._both()

    def _both(self) -> tuple[Card, GatewayKeys]:
        stamps = self._stamps()
        card_file, keys_file = self._files
        try:
            card = card_from_bytes(card_file.read_bytes())
        except OSError as error:
            raise OperationalError(
                f"{card_file}: {error.strerror}; other banks need a gateway descriptor to "
                f"reach this gateway: {CREATE_DESCRIPTOR_HINT}"
            ) from None
        except Refused as refused:
            raise OperationalError(f"{card_file}: {refused.detail}") from None
        keys = GatewayKeys.load(keys_file)
        if card.signing_key not in keys.signing or card.sealing_key not in keys.opening:
            raise OperationalError(
                f"{keys_file} does not contain the keys of {card_file}, so a new descriptor is "
                f"needed: {CREATE_DESCRIPTOR_HINT}"
            )
        self._read_at = stamps
        return card, keys

    def _stamps(self) -> tuple[object, ...]:
        """Return the modification time, inode and size of both files, to detect changes."""
        stamps = []
        for file in self._files:
            try:
                facts = file.stat()
            except OSError as error:
                raise OperationalError(f"{file}: {error.strerror}") from None
            stamps.append((facts.st_mtime_ns, facts.st_ino, facts.st_size))
        return tuple(stamps)
