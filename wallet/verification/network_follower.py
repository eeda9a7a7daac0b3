"""Keeps a running client's endpoints current when a server moves or a validator is replaced.

A new address comes only from the network file, because an operator must approve it. A replaced
validator's TLS key comes from the certified validator sets.
"""

import asyncio
import time
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final

from msgspec import structs

from tallystick.network.proofs.trust import get_shared_trust
from tallystick.network.wire.errors import Refused
from tallystick.wallet.errors import WalletError
from tallystick.wallet.transport.endpoints import Endpoint, Endpoints
from tallystick.wallet.transport.network_file import EndpointEntry, NetworkFile
from tallystick.wallet.verification.epoch_download import download_epoch_steps

DOWNLOAD_INTERVAL_S: Final = 5.0
"""The minimum time between two requests for the validator sets."""
_SECTIONS: Final = ("endpoints", "observers", "fallbacks", "books", "book_shards")


def reload_network(network: NetworkFile) -> NetworkFile:
    """Return the file's current content, for a server that opens a wallet for each request."""
    if (path := network.path) is not None:
        with suppress(OSError, WalletError):
            return _load_version(path, path.stat().st_mtime_ns)
    return network


@lru_cache(maxsize=4)
def _load_version(path: Path, _modified_ns: int) -> NetworkFile:
    return NetworkFile.load(path)


class NetworkFollower:
    """Updates an endpoint that cannot be reached. Set it as a pool's `on_unreachable`."""

    def __init__(self, network: NetworkFile, *, adds_fallbacks: bool = False) -> None:
        """With `adds_fallbacks`, a pool of nodes also gets the file's new fallback validators."""
        self._adds_fallbacks = adds_fallbacks
        self._first = self._latest = network
        self._file_version = self._read_file_version()
        self._trust = get_shared_trust(network.genesis)
        self._next_download_s = 0.0

    def __call__(self, pool: Endpoints, endpoint: Endpoint, has_other_key: bool) -> None:
        """`has_other_key` is True if a server responded with another TLS key than the pinned."""
        path = self._first.path
        if path is not None and (version := self._read_file_version()) != self._file_version:
            with suppress(WalletError):  # it may be half written
                self._latest, self._file_version = NetworkFile.load(path), version
        first = self._first
        if self._adds_fallbacks and endpoint.listed in (*first.endpoints, *first.balancers):
            pool.add_fallbacks(self._latest.fallbacks)
        entry = self._find_latest_entry(endpoint.listed)
        # A bank could list the key of a books service or an observer for its own validator.
        is_validator = endpoint.is_fallback or endpoint.listed in first.endpoints
        has_other_key &= is_validator
        if has_other_key or (is_validator and endpoint.entry.pin != entry.pin):
            with suppress(Refused):
                if (member := self._trust.trace_validator(entry.pin, entry.node)[1]) is not None:
                    key_hash = member.tls_key_hash.hex()
                    entry = structs.replace(entry, node=member.id, tls_key_hash=key_hash)
        if (entry.url, entry.pins) != (endpoint.entry.url, endpoint.entry.pins):
            endpoint.entry, endpoint.context, endpoint.keys = entry, None, set()
        elif has_other_key and len(pool.nodes) > 1 and time.monotonic() >= self._next_download_s:
            self._next_download_s = time.monotonic() + DOWNLOAD_INTERVAL_S
            if pool.background_task is None or pool.background_task.done():
                pool.background_task = asyncio.create_task(self._download_validator_sets(pool))

    async def _download_validator_sets(self, pool: Endpoints) -> None:
        with suppress(WalletError):
            await download_epoch_steps(pool, self._trust, None)

    def _find_latest_entry(self, listed: EndpointEntry) -> EndpointEntry:
        """Return the entry that now has the same name and section in the network file."""
        for section in _SECTIONS:
            if listed in getattr(self._first, section):
                entries: tuple[EndpointEntry, ...] = getattr(self._latest, section)
                return next((entry for entry in entries if entry.name == listed.name), listed)
        return listed

    def _read_file_version(self) -> tuple[int, int] | None:
        with suppress(OSError):
            if self._first.path is not None:
                stat = self._first.path.stat()
                return stat.st_ino, stat.st_mtime_ns
        return None
