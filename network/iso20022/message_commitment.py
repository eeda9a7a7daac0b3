"""How a payment on the ledger names the message that both banks have: by 32 bytes that say nothing to anybody else.

The message's own hash would let everybody test guesses of names and accounts. A random salt, which only the two banks know, prevents that.
"""

from typing import Final

from tallystick.network.wire.digest import Tag

_ROOT: Final = Tag(b"tallystick/shared-message")
SALT_BYTES: Final = 32


def message_root(salt: bytes, content_hash: bytes) -> bytes:
    """The `payload_root` of a payment: 32 bytes that follow from the salt and `messages.Message.content_hash`."""
    if len(salt) != SALT_BYTES or len(content_hash) != 32:
        raise ValueError("the salt and the content's hash have 32 bytes each")
    return _ROOT.hash(salt + content_hash)
