"""The 32-byte commitment that links a payment on the ledger to its message without revealing it.

A plain hash would let anyone confirm guessed names and accounts. A random salt, known only to the
two banks, prevents that.
"""

from typing import Final

from tallystick.network.wire.digest import Tag

_ROOT: Final = Tag(b"tallystick/shared-message")
SALT_BYTES: Final = 32


def message_root(salt: bytes, content_hash: bytes) -> bytes:
    """Return the salted hash with which a ledger payment commits to its ISO 20022 message.

    The payment carries it in its `payload_root` field.
    """
    if len(salt) != SALT_BYTES or len(content_hash) != 32:
        raise ValueError("the salt and the content hash must be 32 bytes each")
    return _ROOT.hash(salt + content_hash)
