"""Loads a key-encryption key from its configured source: `file:PATH`, `env:NAME` or `pkcs11:…`.

This module parses sources and validates key files. See `key_encryption_key` for key wrapping and
`pkcs11` for PKCS#11 support.
"""

import os
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tallystick.common.atomic_files import write_output
from tallystick.common.errors import OperationalError
from tallystick.common.mounted_secrets import is_mounted_secret, suggest_private_mode
from tallystick.node.storage.key_encryption_key import KEY_BYTES, InMemoryKey, KeyEncryptionKey

START_OVER_ADVICE: Final = (
    "give an observer an empty data folder, or replace a validator using its spare id; the "
    "ledger is then downloaded from peers"
)
"""Recovery advice for a node whose data cannot be decrypted. A validator cannot simply use an empty
folder, because its double-sign guard refuses to start.
"""

_FILE_SYSTEMS_WITHOUT_MODES: Final = frozenset(
    {"vfat", "msdos", "exfat", "ntfs", "ntfs3", "fuseblk", "cifs", "smb3"}
)
"""File systems on which chmod has no effect, because permissions are set by mount options."""


def open_key(source: str, folder: Path) -> KeyEncryptionKey:
    """Load the key identified by `source`: `file:PATH` (relative to `folder`), `env:NAME` or
    `pkcs11:…`.

    Raises `OperationalError` if the source is invalid or the key cannot be loaded.
    """
    scheme, _, location = source.partition(":")
    match scheme:
        case "file" if location:
            return InMemoryKey(_read_key_file(folder / location), source)
        case "env" if location:
            text = os.environ.get(location)
            if text is None:
                raise OperationalError(
                    f"environment variable {location} is not set; [storage] expects it to contain "
                    "this node's encryption key"
                )
            return InMemoryKey(_parse_hex_key(text, f"the environment variable {location}"), source)
        case "pkcs11":
            from tallystick.node.storage.pkcs11 import TokenKey

            return TokenKey(source, folder)
    raise OperationalError(
        f"invalid [storage] key {source!r}; expected file:PATH, env:NAME or pkcs11:…"
    )


def open_keys(sources: Sequence[str], folder: Path) -> tuple[KeyEncryptionKey, ...]:
    return tuple(open_key(source, folder) for source in sources)


def create_key_file(path: Path) -> None:
    """Generate a random key and write it atomically to `path` (64 hex digits, mode 0600, synced).
    Never overwrites an existing file.
    """
    text = os.urandom(KEY_BYTES).hex() + "\n"
    try:
        write_output(path, text.encode(), private=True, replace=False)
    except FileExistsError:
        raise OperationalError(
            f"{path} already exists. Keys are never overwritten, because the data that they "
            "encrypt would be lost."
        ) from None
    except OSError as error:
        raise OperationalError(f"cannot create the key file {path}: {error.strerror}") from None


def _read_key_file(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            file_stat = os.fstat(file.fileno())
            text = file.read(1024)
    except FileNotFoundError:
        raise OperationalError(
            f"key file {path} not found. Check the path first. If the key is lost, this node's "
            f"data cannot be decrypted. Restore the file, or start over: {START_OVER_ADVICE}."
        ) from None
    except OSError as error:
        raise OperationalError(f"cannot read the key file {path}: {error.strerror}") from None
    mode = stat.S_IMODE(file_stat.st_mode)
    if mode & 0o077 and not is_mounted_secret(path):
        file_system = find_file_system_type(file_stat.st_dev, _read_mountinfo())
        advice = suggest_private_mode(path)
        if file_system in _FILE_SYSTEMS_WITHOUT_MODES:
            advice = (
                f"its file system ({file_system}) does not support file permissions, so move the "
                "key to another file system, or mount this one for the node's user only (FAT: -o "
                "umask=077,uid=USER)"
            )
        raise OperationalError(
            f"{path} is accessible to users other than its owner (mode {mode:04o}): {advice}"
        )
    return _parse_hex_key(text.decode("ascii", "replace"), str(path))


def find_file_system_type(device: int, mounts: str) -> str:
    """Return the type of the file system on a device, from the text of /proc/self/mountinfo
    (proc(5)); empty if the device is not listed.
    """
    device_id = f"{os.major(device)}:{os.minor(device)}"
    for line in mounts.splitlines():
        mount_fields, _, source_fields = line.partition(" - ")
        if mount_fields.split()[2:3] == [device_id]:
            return source_fields.partition(" ")[0]
    return ""


def _read_mountinfo() -> str:
    try:
        return Path("/proc/self/mountinfo").read_text("utf-8", "replace")
    except OSError:
        return ""  # not Linux


def _parse_hex_key(text: str, source: str) -> bytes:
    """Parse a hex key. The error never quotes `text`, because it may be a real key with a typo."""
    try:
        key = bytes.fromhex(text.strip())
    except ValueError:
        key = b""
    if len(key) != KEY_BYTES:
        raise OperationalError(f"{source} does not contain a valid key: expected 64 hex digits")
    return key
