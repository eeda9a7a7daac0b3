"""Translates probes for peers of release 0.5.0, whose timeouts depend on them.

That release has no `Probe` message, and uses a `Held` whose batch is a label and a number. Release
0.4.0 ignores it. Peers that negotiate `network.handshake.SUBPROTOCOL` never use this form.
"""

from typing import Final

from tallystick.node.core.messages import BodyMessage, Held, Probe

_REQUEST_LABEL: Final = b"tallystick/round-trip/1?"
_REPLY_LABEL: Final = b"tallystick/round-trip/1!"


def wrap_legacy_probe(probe: Probe) -> Held:
    label = _REPLY_LABEL if probe.is_reply else _REQUEST_LABEL
    return Held(label + probe.sent_ms.to_bytes(8, "big"), bytes(64))


def unwrap_legacy_probe(message: BodyMessage) -> BodyMessage:
    """Return the probe that a legacy peer's message stands for, or else the message itself."""
    if isinstance(message, Held) and message.batch.startswith((_REQUEST_LABEL, _REPLY_LABEL)):
        sent_ms = int.from_bytes(message.batch[-8:], "big")
        return Probe(sent_ms, is_reply=message.batch.startswith(_REPLY_LABEL))
    return message
