"""Rotates a running node's key-encryption key on SIGUSR1, which `tallystick node rekey` sends.

The signal carries no data. The node reloads its configuration to find the new key, so write access
to the data folder is not enough to make it use an attacker's key. `encrypted_store` and `keyring`
perform the rotation.
"""

import asyncio
import signal
import threading
from collections.abc import Callable, Sequence
from typing import Final

import structlog

from tallystick.common.background_tasks import in_background
from tallystick.network.wire.errors import OperationalError
from tallystick.node.storage.encrypted_store import SealedStore
from tallystick.node.storage.key_encryption_key import KeyEncryption

SIGNAL: Final = signal.SIGUSR1

_log = structlog.get_logger("storage")


class KeyRotationService:
    """Background service that handles key rotation requests while the node runs."""

    def __init__(self, store: SealedStore, keys: Callable[[], Sequence[KeyEncryption]]) -> None:
        """Create the service. `keys` returns the currently configured keys, and the node rotates to
        the last one.
        """
        self._store = store
        self._keys = keys
        self._asked = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def ask(self) -> None:
        """Request a key rotation. This is the SIGUSR1 handler."""
        self._asked.set()

    async def start(self) -> None:
        if _is_main_thread():
            asyncio.get_running_loop().add_signal_handler(SIGNAL, self.ask)
        self._task = in_background(self._serve(), "rekeying")

    async def stop(self) -> None:
        if _is_main_thread():
            asyncio.get_running_loop().remove_signal_handler(SIGNAL)
            ignore_rekey_signal()
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _serve(self) -> None:
        while True:
            await self._asked.wait()
            self._asked.clear()
            try:
                key = await asyncio.to_thread(self._rekey)
            except OperationalError as error:
                # The keyring is either unchanged or already wrapped with the new key, so the node
                # can continue.
                _log.error("not rekeyed", error=str(error))
            else:
                _log.info("rekeyed", key=key.id, source=key.source)

    def _rekey(self) -> KeyEncryption:
        keys = self._keys()
        if not keys:
            raise OperationalError(
                "cannot rotate the encryption key: [storage] no longer specifies a key in the "
                "node's configuration"
            )
        key = keys[-1]
        self._store.rekey(key)
        return key


def ignore_rekey_signal() -> None:
    """Ignore the key rotation signal until a handler is installed.

    Call this before locking the data folder. The signal is sent to the lock holder, and must not
    kill a node that is starting or stopping.
    """
    if _is_main_thread():
        signal.signal(SIGNAL, signal.SIG_IGN)


def _is_main_thread() -> bool:
    """Return whether this is the main thread, the only one that receives signals. Nodes that run on
    other threads are rotated by calling `ask` directly.
    """
    return threading.current_thread() is threading.main_thread()
