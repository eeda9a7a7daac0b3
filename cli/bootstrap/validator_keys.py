"""Generates the keys and an empty double-sign guard for a new validator.

The node's configuration and storage key are created by the callers, such as
`cli.bootstrap.network_init` and `cli.bootstrap.spare_node`.
"""

from dataclasses import dataclass
from pathlib import Path

from tallystick.network.transport.tls import create_identity
from tallystick.node.runtime.checkpoint_key import write_checkpoint_key
from tallystick.node.runtime.vote_signer import write_vote_key
from tallystick.node.storage.guard_file import GuardFile


@dataclass(frozen=True, slots=True)
class MemberKeys:
    """A validator's public keys."""

    vote_key: bytes
    tls_key_hash: bytes
    checkpoint_key: bytes
    possession: bytes
    """Proof of possession for the checkpoint key."""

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


def create_member_keys(folder: Path, name: str) -> MemberKeys:
    """Create `keys/` with new keys and an empty `data/` in `folder`, and return the public keys.
    Neither directory may already exist.
    """
    keys_dir = folder / "keys"
    keys_dir.mkdir(parents=True, mode=0o700)
    (folder / "data").mkdir(mode=0o700)
    vote_key = write_vote_key(keys_dir / "vote.key")
    GuardFile.create(keys_dir / "guard")
    checkpoint_key, possession = write_checkpoint_key(keys_dir / "checkpoint.key")
    tls_key_hash = create_identity(name, keys_dir / "tls.key", keys_dir / "tls.crt")
    return MemberKeys(vote_key, tls_key_hash, checkpoint_key, possession)
