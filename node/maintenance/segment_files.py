"""Encrypts and decrypts backup and archive files. They are encrypted whenever the node's data is.

    key-encryption key ── AES key wrap ──► data key of this file ── AES-256-GCM ──► the segment

An encrypted file is `SEALED ‖ id of the key-encryption key (8) ‖ wrapped data key (40) ‖ ciphertext
‖ tag (16)`. Each data key is random and encrypts a single message, so an all-zero nonce is safe and
no nonce limit applies. The file name, which determines the file's position, is also authenticated,
so a modified, truncated or renamed file fails to decrypt.

Files without the magic prefix are read as plaintext. Encryption provides confidentiality;
`restore` and `pruner` verify the contents, and `backup_segments` defines their format.
"""

import os
from pathlib import Path
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from tallystick.network.wire.errors import OperationalError
from tallystick.node.maintenance.backup_segments import SEGMENT
from tallystick.node.maintenance.store_factory import Keys
from tallystick.node.storage.key_encryption_key import ID_BYTES, KEY_BYTES, KeyEncryption

SEALED: Final = b"tallystick-segment/1\n"
"""Magic prefix of an encrypted file. A plaintext segment is a msgpack array and never starts with
it.
"""
_ID_END: Final = len(SEALED) + ID_BYTES
_HEAD_END: Final = _ID_END + KEY_BYTES + 8
FILE_BYTES_MAX: Final = _HEAD_END + SEGMENT.bytes_max + 16
_ONCE: Final = bytes(12)


class KeyMissing(OperationalError):
    """Raised when a file is encrypted with a key that was not given. The file may be intact."""


def seal(name: str, segment: bytes, key: KeyEncryption, data_key: bytes | None = None) -> bytes:
    """Encrypt a segment for the file `name`. `data_key` must be 32 bytes and never used before; by
    default a random key is generated.
    """
    data_key = data_key or os.urandom(KEY_BYTES)
    head = SEALED + bytes.fromhex(key.id)
    sealed = AESGCM(data_key).encrypt(_ONCE, segment, head + name.encode())
    return head + key.wrap(data_key) + sealed


def open_segment(path: Path, data: bytes, keys: Keys) -> bytes:
    """Return the segment in `data`, the contents of the file at `path`, decrypting it if necessary.
    Raises `OperationalError` if none of `keys` decrypts it.
    """
    if not data.startswith(SEALED):
        return data
    changed = OperationalError(f"{path} was changed, truncated or renamed")
    head, wrapped = data[:_ID_END], data[_ID_END:_HEAD_END]
    if len(wrapped) < _HEAD_END - _ID_END:
        raise changed
    data_key = next((found for key in keys if (found := key.unwrap(wrapped)) is not None), None)
    if data_key is None:
        wanted = head[len(SEALED) :].hex()
        if wanted in {key.id for key in keys}:
            raise changed
        have = "".join(f"; {key.source} has the id {key.id}" for key in keys)
        raise KeyMissing(
            f"{path} is encrypted with the key with the id {wanted}: specify that key with "
            f"--key{have}"
        )
    try:
        return AESGCM(data_key).decrypt(_ONCE, data[_HEAD_END:], head + path.name.encode())
    except InvalidTag:
        raise changed from None
