"""Generates the keys and an empty double-sign guard for a new validator.

The node's configuration is created by the callers, such as
`deploy.local_network.network_init` and `deploy.validator.spare_node`.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

from tallystick.common.errors import OperationalError
from tallystick.common.key_source import ExternalKey, parse_key_source
from tallystick.network.pkcs11_session import TokenUri
from tallystick.network.pkcs11_signing import ED25519, generate_token_key
from tallystick.network.transport.tls import create_tls_identity
from tallystick.node.node_keys import FIRST_STORAGE_KEY
from tallystick.node.runtime.checkpoint_key import write_checkpoint_key
from tallystick.node.runtime.vote_signer import write_vote_key
from tallystick.node.storage.guard_file import GuardFile
from tallystick.node.storage.key_encryption_key import KeyEncryptionKey
from tallystick.node.storage.key_files import encrypt_key
from tallystick.node.storage.key_sources import create_key_file, open_key


@dataclass(frozen=True, slots=True)
class MemberKeys:
    """A validator's public keys."""

    vote_key: bytes
    tls_key_hash: bytes
    checkpoint_key: bytes
    possession: bytes
    """Proof of possession for the checkpoint key."""
    vote_key_uri: str = ""
    """The `vote_key` setting if the key is in a token, or else empty."""

    @property
    def checkpoint_argument(self) -> str:
        """The validator's public key for signing checkpoints and its proof of possession, formatted
        as an argument of `members activate-spare`.
        """
        return f"{self.checkpoint_key.hex()}:{self.possession.hex()}"

    @property
    def joining_argument(self) -> str:
        """All of the validator's public keys, formatted for the `--joining` option of
        `members change`.

        In that option they follow the validator's id, name and participant.
        """
        return f"{self.vote_key.hex()}:{self.tls_key_hash.hex()}:{self.checkpoint_argument}"


def create_storage_key(keys_dir: Path) -> KeyEncryptionKey:
    """Create `storage.key` in a new node's key directory, and return the key."""
    create_key_file(keys_dir / "storage.key")
    return open_key(FIRST_STORAGE_KEY, keys_dir)


def parse_vote_key_uri(uri: str, name: str) -> TokenUri:
    """Parse the value of `--vote-key`. Raises `OperationalError` unless it is a PKCS#11 URI."""
    source = parse_key_source(uri.replace("{name}", quote(name)))
    if not isinstance(source, ExternalKey) or not source.is_pkcs11:
        raise OperationalError("--vote-key must be a pkcs11: URI; omit it to create a key file")
    return TokenUri.parse(source)


def create_member_keys(
    folder: Path,
    name: str,
    vote_key_uri: str = "",
    provide_storage_key: Callable[[Path], KeyEncryptionKey | None] = create_storage_key,
) -> MemberKeys:
    """Create `keys/` with new keys and an empty `data/` in `folder`, and return the public keys.
    Neither directory may already exist.

    With `vote_key_uri`, the vote key is created in that token. `provide_storage_key` gets the new
    key directory, and returns the key that encrypts the vote key and the checkpoint key, if any.
    """
    keys_dir = folder / "keys"
    token_uri = parse_vote_key_uri(vote_key_uri, name) if vote_key_uri else None
    keys_dir.mkdir(parents=True, mode=0o700)
    try:
        token_key = None if token_uri is None else generate_token_key(token_uri, ED25519)
    except OperationalError:
        keys_dir.rmdir()  # so that the command can be repeated
        raise
    (folder / "data").mkdir(mode=0o700)
    storage_key = provide_storage_key(keys_dir)

    def protect(plaintext: bytes) -> bytes:
        return plaintext if storage_key is None else encrypt_key(plaintext, storage_key)

    if token_key is None:
        vote_key = write_vote_key(keys_dir / "vote.key", protect=protect)
        portable_uri = ""
    else:
        vote_key = token_key.public_key
        portable_uri = token_key.uri.to_portable_uri()
    GuardFile.create(keys_dir / "guard")
    checkpoint_key, possession = write_checkpoint_key(keys_dir / "checkpoint.key", protect)
    tls_key_hash = create_tls_identity(name, keys_dir / "tls.key", keys_dir / "tls.crt")
    return MemberKeys(vote_key, tls_key_hash, checkpoint_key, possession, portable_uri)
