"""The file operations of a key rotation: staging the new keys, and destroying the retired ones.

The files are the rotation's only state, so an interrupted command continues from them. The staged
vote key is written last and installed last; while it exists, a rotation is in progress.
"""

import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tallystick.common.atomic_files import sync_file, sync_folder
from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD
from tallystick.network.wire.errors import OperationalError, require_present
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.membership import CheckpointKey
from tallystick.node.config import NodeConfig
from tallystick.node.node_keys import KeyFiles, get_staged_path, open_staged_keys
from tallystick.node.runtime.checkpoint_key import write_checkpoint_key
from tallystick.node.runtime.vote_signer import write_vote_key
from tallystick.node.storage.guard_file import find_latest_record
from tallystick.node.storage.key_files import encrypt_key, read_storage_key_id


class RotationFiles:
    """One validator's key files. Methods raise `OperationalError` or `OSError` on failure."""

    def __init__(self, config: NodeConfig) -> None:
        if config.role != "member":
            raise OperationalError(f"{config.source} configures an observer, which has no vote key")
        if not isinstance(config.vote_key, Path):
            raise OperationalError(
                "this validator's vote key is in a token, where this command cannot destroy it. "
                "Replace the validator with `tallystick node prepare-spare --vote-key URI`"
            )
        self._config = config
        self._files = KeyFiles.from_config(config)
        self._vote_path = config.vote_key
        self._guard_path = require_present(config.guard, "validator has no double-sign guard")
        self.paths = [path for path in (config.checkpoint_key, config.vote_key) if path is not None]
        for path in self.paths:
            if path.is_symlink() or not os.access(path.parent, os.W_OK):
                raise OperationalError(
                    f"cannot replace {path}: it must be a regular file in a writable folder"
                )

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Exclude other rotations of these keys."""
        folder_fd = os.open(self._vote_path.parent, os.O_RDONLY | os.O_CLOEXEC)
        try:
            if not _try_lock(folder_fd, fcntl.LOCK_EX):
                raise OperationalError(f"another command is rotating {self._vote_path}")
            yield
        finally:
            os.close(folder_fd)

    def read_current_key(self) -> bytes:
        """Return the public vote key. This fails unless the node's own user runs the command."""
        return self._files.open_vote_key(NodeId(self._config.id), self._vote_path).public_key

    def read_staged_keys(self) -> tuple[bytes, tuple[CheckpointKey, ...]] | None:
        """Return the staged public keys, opened as the node will open them, or None."""
        if (staged := open_staged_keys(self._config, self._files)) is None:
            return None
        vote, checkpoint = staged
        if checkpoint is None:
            return vote.public_key, ()
        entry = CheckpointKey(vote.node, checkpoint.public_key, checkpoint.prove_possession())
        return vote.public_key, (entry,)

    def stage_keys(self) -> None:
        """Durably create new keys, each encrypted if the key that it replaces is."""
        for path in self.paths:
            draft = path.with_name(f"{path.name}.draft")
            draft.unlink(missing_ok=True)
            write_key = write_vote_key if path == self._vote_path else write_checkpoint_key
            write_key(draft, protect=self._select_encryption(path))
            draft.rename(get_staged_path(path))
            sync_folder(path.parent)

    def _select_encryption(self, path: Path) -> Callable[[bytes], bytes]:
        key_id = read_storage_key_id(path.read_bytes())
        if key_id is None:
            return bytes
        storage_key = self._files.find_storage_key(path, key_id)
        return lambda plaintext: encrypt_key(plaintext, storage_key)

    def is_node_running(self) -> bool:
        """Return whether a node is running from these files: it locks its double-sign guard."""
        with self._guard_path.open("rb") as guard:
            return not _try_lock(guard.fileno(), fcntl.LOCK_SH)

    def has_reached_epoch(self, epoch: int) -> bool:
        """Return whether the double-sign guard durably forbids signing in any earlier epoch."""
        _, record = find_latest_record(self._guard_path.read_bytes()) or (0, None)
        if record is None or GUARD_RECORD.decode(record).epoch < epoch:
            return False
        sync_file(self._guard_path)
        return True

    def install_staged_keys(self) -> None:
        """Move the staged keys into place, and overwrite the content of the retired ones."""
        for path in self.paths:
            if not (staged_path := get_staged_path(path)).exists():
                continue  # installed before an interruption
            path.chmod(0o600)
            with path.open("r+b") as retired:
                staged_path.rename(path)
                sync_folder(path.parent)
                retired.write(bytes(os.fstat(retired.fileno()).st_size))
                retired.flush()
                os.fsync(retired.fileno())


def _try_lock(fd: int, mode: int) -> bool:
    try:
        fcntl.flock(fd, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
