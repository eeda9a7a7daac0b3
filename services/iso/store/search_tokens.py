"""Computes the search tokens (blind indexes) by which a stored payment message is found.

They are columns of the message's own row, so erasing the message also removes them.
"""

from typing import Final

from tallystick.network.iso20022.entry_details import Details, extract_details
from tallystick.network.iso20022.messages import Message
from tallystick.services.database.tables.gateway import SearchTokens
from tallystick.services.iso.messages.message_ids import is_payment_message
from tallystick.services.personal_data.identifiers import fold_text
from tallystick.services.personal_data.vault import Vault

_PURPOSE: Final = "payment message"
_NOT_PROVIDED: Final = "NOTPROVIDED"
"""What ISO 20022 prescribes as the end-to-end id of a payment that has none."""


NO_TOKENS: Final = SearchTokens(b"", b"", b"", b"", b"")


def compute_search_tokens(vault: Vault, message: Message | None) -> SearchTokens:
    """Return the tokens to store with a message. Only a readable payment has any."""
    if message is None or not is_payment_message(message):
        return NO_TOKENS
    details = extract_details(message)
    texts = (
        end_to_end_id(details),
        remittance_reference(details),
        details.ids.transaction,
        details.ids.instruction,
        details.message_id,
    )
    return SearchTokens(*(compute_text_tokens(vault, text)[0] if text else b"" for text in texts))


def compute_text_tokens(vault: Vault, text: str) -> tuple[bytes, ...]:
    """Return the tokens that a text can have in the store, ignoring case and spacing."""
    return vault.search_tokens(fold_text(text), _PURPOSE)


def end_to_end_id(details: Details) -> str | None:
    """Return a payment's end-to-end id, or None if the sender provided none."""
    return None if details.ids.end_to_end == _NOT_PROVIDED else details.ids.end_to_end


def remittance_reference(details: Details) -> str | None:
    """Return a payment's first creditor reference, invoice number or remittance text."""
    remittance = details.remittance
    if remittance is None:
        return None
    return next(iter((*remittance.references, *remittance.documents, *remittance.texts)), None)
