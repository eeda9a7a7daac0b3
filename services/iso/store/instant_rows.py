"""Tells whether a stored message is paid as an instant payment."""

from tallystick.network.iso20022.messages import Message
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.iso.messages.instant_terms import is_instant
from tallystick.services.iso.store.message_store import MessageRow


def has_instant_deadline(row: MessageRow, message: Message, is_enabled: bool) -> bool:
    """Return whether a payment has a deadline. Once signed, it ignores the setting `instant`."""
    if not is_instant(message):
        return False
    if row.signed is None:
        return is_enabled
    return isinstance(signed := decode(row.signed), Transfer) and signed.settle_by_ms > 0
