"""Size and time limits of the protocol between gateways."""

from typing import Final

PAYMENTS_MAX: Final = 500
"""Payments per request. Each takes the receiver about a millisecond, so requests stay short."""

DOCUMENT_BYTES_MAX: Final = 256 * 1024
"""Size of one canonical message. A typical pacs.008 is 2 kB, or 100 kB with many invoices."""

BATCH_BYTES_MAX: Final = 4 * 1024 * 1024
"""Total size of the messages in one request."""

ENVELOPE_BYTES_MAX: Final = BATCH_BYTES_MAX + 512 * 1024
"""Size of a request: the messages, up to 1 kB of payment terms each, and the sender's
descriptor.
"""

ANSWER_BYTES_MAX: Final = 512 * 1024
"""Size of a response: up to 1 kB per payment, and a gateway descriptor."""

SENTENCE_LENGTH_MAX: Final = 400
"""Length of the text that explains a rejection, in characters."""

CARD_BYTES_MAX: Final = 4 * 1024
"""Size of a gateway descriptor. With ten signatures it is 1.5 kB, or three times that as a file."""

URL_LENGTH_MAX: Final = 200
"""Length of a gateway's URL, in characters."""

UNTIL_MS_MAX: Final = 8 * 24 * 3_600_000
"""How far in the future a payment's deadline may be. By default, a network holds a payment for at
most one day.
"""

CLOCK_MS: Final = 5 * 60_000
"""Maximum clock skew between two banks."""

WAITING_MAX: Final = 200_000
"""Messages from one bank whose payments have not settled yet: seven minutes at 500 per second."""

HUB_KEYS_MAX: Final = 8
"""Decryption keys per gateway: the current one, and earlier ones that other banks may still use."""
