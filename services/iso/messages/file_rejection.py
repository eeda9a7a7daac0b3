"""The rejection of a whole file, which intake decides and delivery reports."""

from dataclasses import dataclass
from typing import Final

from tallystick.network.iso20022.messages import Message

NOT_ACCEPTED_REASON: Final = "NOT_TAKEN"
"""The reason that an admi.002 gives for an invalid file."""


@dataclass(frozen=True, slots=True)
class FileRejection:
    """The reason why a whole file was rejected."""

    reference: str
    """The id of the invalid message, or empty if it cannot be read."""
    sentence: str
    place: str | None = None
    """The path of the invalid element."""
    message: Message | None = None
    reason: str = NOT_ACCEPTED_REASON
    """The reason code for the response."""
