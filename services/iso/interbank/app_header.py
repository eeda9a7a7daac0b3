"""A message's business application header on its way to another bank, and back."""

from tallystick.network.iso20022.values import Agent, Header
from tallystick.services.iso.interbank.envelope import Head


def head_of(header: Header | None) -> Head | None:
    """What of a header travels."""
    if header is None:
        return None
    sender = header.sender
    named = (
        (None,) * 5
        if sender is None
        else (sender.bic, sender.lei, sender.clearing_system, sender.member_id, sender.name)
    )
    return Head(header.version, header.message_id, header.service, header.created, named)


def header_from(head: Head | None, definition: str) -> Header | None:
    """The header again, for the payee's bank. Whom it was for is our own bank's to say."""
    if head is None:
        return None
    sender = Agent(*head.sender) if any(head.sender) else None
    return Header(
        sender, None, head.message_id, definition, head.service, head.created, None, False, head.version
    )  # fmt: skip
