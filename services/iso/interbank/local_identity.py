"""Our own hub as others know it: its card, and the secrets behind it. Both files are read again when they change."""

from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.iso.interbank.gateway_descriptor import Card, card_from_bytes
from tallystick.services.iso.interbank.gateway_keys import HubKeys

MAKE = "make one: tallystick iso card"


class OwnHub:
    """Card and secrets of this hub."""

    def __init__(self, card: Path, keys: Path) -> None:
        """`OperationalError` if the files are not there, or do not belong together."""
        self._files = card, keys
        self._read_at: tuple[object, ...] = ()
        self._card, self._keys = self._both()

    @property
    def card(self) -> Card:
        self._renew()
        return self._card

    @property
    def signing(self) -> Ed25519PrivateKey:
        """The secret of the card's signing key."""
        return self._keys.signing[self._card.signing_key]

    @property
    def opening(self) -> dict[bytes, X25519PrivateKey]:
        """Secrets that open envelopes, by public key."""
        self._renew()
        return self._keys.opening

    def _renew(self) -> None:
        if self._stamps() != self._read_at:
            self._card, self._keys = self._both()

    def _both(self) -> tuple[Card, HubKeys]:
        stamps = self._stamps()
        card_file, keys_file = self._files
        try:
            card = card_from_bytes(card_file.read_bytes())
        except OSError as error:
            raise OperationalError(
                f"{card_file}: {error.strerror}; without a card no other bank knows this hub: {MAKE}"
            ) from None
        except Refused as refused:
            raise OperationalError(f"{card_file}: {refused.detail}") from None
        keys = HubKeys.load(keys_file)
        if card.signing_key not in keys.signing or card.sealing_key not in keys.opening:
            raise OperationalError(f"{keys_file} lacks the keys of the card {card_file}: {MAKE}")
        self._read_at = stamps
        return card, keys

    def _stamps(self) -> tuple[object, ...]:
        """What changes when a file does."""
        stamps = []
        for file in self._files:
            try:
                facts = file.stat()
            except OSError as error:
                raise OperationalError(f"{file}: {error.strerror}") from None
            stamps.append((facts.st_mtime_ns, facts.st_ino, facts.st_size))
        return tuple(stamps)
