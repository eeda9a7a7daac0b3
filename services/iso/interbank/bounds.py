"""What hubs send each other at most."""

from typing import Final

PAYMENTS_MAX: Final = 500
"""Payments in one request: each takes the receiver about a millisecond, and nobody waits for seconds."""

DOCUMENT_BYTES_MAX: Final = 256 * 1024
"""One message in its canonical form. An ordinary pacs.008 has 2 kB, one with a long list of invoices 100."""

BATCH_BYTES_MAX: Final = 4 * 1024 * 1024
"""All messages of one request together."""

ENVELOPE_BYTES_MAX: Final = BATCH_BYTES_MAX + 512 * 1024
"""One request: the messages, up to 1 kB of terms for each, the sender's card."""

ANSWER_BYTES_MAX: Final = 512 * 1024
"""One answer: up to 1 kB for each payment, and a card."""

SENTENCE_LENGTH_MAX: Final = 400
"""Characters of the reason why a payment is refused."""

CARD_BYTES_MAX: Final = 4 * 1024
"""A card with ten signatures has 1.5 kB; as a file, three times as much."""

URL_LENGTH_MAX: Final = 200
"""Characters of a hub's address."""

UNTIL_MS_MAX: Final = 8 * 24 * 3_600_000
"""How far ahead a payment's deadline may lie. Networks let one wait for a day, unless their genesis says otherwise."""

CLOCK_MS: Final = 5 * 60_000
"""How far two banks' clocks may differ."""

WAITING_MAX: Final = 200_000
"""Messages of one bank whose payments have not come yet: seven minutes of 500 a second."""

HUB_KEYS_MAX: Final = 8
"""Keys that a hub opens envelopes with: today's, and earlier ones that other banks may still seal for."""
