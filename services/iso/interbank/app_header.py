"""Converts a business application header to and from the form that is sent between gateways."""

from tallystick.network.iso20022.values import Agent, Header
from tallystick.services.iso.interbank.envelope import WireHeader


def header_to_wire(header: Header | None) -> WireHeader | None:
    """Return the fields of a header that are sent to the other bank.

    Versions 01 and 04 are sent as 02, which has the same fields and which every gateway can write.
    """
    if header is None:
        return None
    sender = header.sender
    sender_fields = (
        (None,) * 5
        if sender is None
        else (sender.bic, sender.lei, sender.clearing_system, sender.member_id, sender.name)
    )
    version = header.version if header.version == "head.001.001.03" else "head.001.001.02"
    return WireHeader(version, header.message_id, header.service, header.created, sender_fields)


def header_from_wire(head: WireHeader | None, definition: str) -> Header | None:
    """Rebuild a header from the received fields. The receiving bank fills in the recipient
    itself.
    """
    if head is None:
        return None
    sender = Agent(*head.sender) if any(head.sender) else None
    return Header(
        sender=sender,
        receiver=None,
        message_id=head.message_id,
        definition=definition,
        service=head.service,
        created=head.created,
        copy=None,
        possible_duplicate=False,
        version=head.version,
    )
