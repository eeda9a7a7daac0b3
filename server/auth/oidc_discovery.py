"""Fetches identity providers' signing keys and caches them in memory and on disk.

Keys are refreshed every few minutes, and more often while a provider is unreachable. A token with
an unknown key id triggers an immediate refresh, at most once per `AGAIN_S` regardless of what
clients send. While a provider is unreachable, its last known keys remain valid, even across
restarts. Request limits are in `network.openid_client` and key validation in `server.auth.jwks`.
"""

import asyncio
import json
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import quote

import structlog
from prometheus_client import CollectorRegistry, Gauge

from tallystick.common.atomic_files import write_output
from tallystick.network.openid_client import ProviderEndpoints
from tallystick.network.wire.errors import OperationalError
from tallystick.server.auth.identity_providers import IdentityProviderConfig
from tallystick.server.auth.jwks import IssuerKey, published_keys
from tallystick.server.auth.tokens import NOT_BEFORE_SKEW_S, ProviderPermissions

KEY_REFRESH_S: Final = 300.0
"""Refresh interval for a reachable provider, and thus the longest time that a revoked key is still
accepted.
"""
UNREACHABLE_RETRY_S: Final = 15.0
"""Retry interval for an unreachable provider."""
AGAIN_S: Final = 5.0
"""Minimum interval between refreshes triggered by unknown key ids."""
WAIT_S: Final = 3.0
"""Maximum time that a request waits for a key refresh."""

log = structlog.get_logger("tallystick.api")


class ProviderKeyCache:
    """The cached signing keys of one identity provider."""

    def __init__(
        self,
        entry: IdentityProviderConfig,
        kept: Path,
        changed: Callable[[], None],
        clock_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create the key cache, and load any keys that an earlier process saved to disk.

        `kept` is the cache file. `changed` is called whenever the keys change.
        """
        self.entry = entry
        self.issuer = entry.client()
        self.keys: dict[str, IssuerKey] = {}
        self.silent_since_s: float | None = None
        """Unix time in seconds at which the current outage began, or None if the provider is
        reachable.
        """
        self._offer: ProviderEndpoints | None = None
        self._kept, self._changed, self._clock_s = kept, changed, clock_s
        self._document = b""
        self._clock_is_off = False
        self._looked_s = float("-inf")
        self._looking: asyncio.Task[None] | None = None
        self._read_kept()

    @property
    def name(self) -> str:
        return self.entry.name

    @property
    def powers(self) -> ProviderPermissions:
        return self.entry.powers

    @property
    def audience(self) -> str:
        return self.entry.audience

    @property
    def scope_claims(self) -> tuple[str, ...]:
        return self.entry.scope_claims

    @property
    def offer(self) -> ProviderEndpoints | None:
        """The identity provider's endpoint URLs, from its discovery document.

        None before the provider's keys are first fetched, and while the provider is unreachable.
        """
        return self._offer if self.silent_since_s is None else None

    def change(self, entry: IdentityProviderConfig) -> None:
        """Apply a new configuration for the same provider URL."""
        self.entry, self.issuer, self._offer = entry, entry.client(), None

    def tend(self) -> None:
        """Start a background key refresh if one is due."""
        rest_s = KEY_REFRESH_S if self.silent_since_s is None else UNREACHABLE_RETRY_S
        if self._clock_s() - self._looked_s >= rest_s:
            self._begin()

    def missed(self) -> None:
        """Start a background refresh for an unknown key id, unless the keys were refreshed very
        recently.
        """
        if self._clock_s() - self._looked_s >= AGAIN_S:
            self._begin()

    async def refresh_and_wait(self) -> None:
        """Refresh the keys for an unknown key id and wait up to `WAIT_S` for the result. Concurrent
        callers share one refresh.
        """
        self.missed()
        if self._looking is not None:
            await asyncio.wait([self._looking], timeout=WAIT_S)

    def close(self) -> None:
        """Cancel any refresh in progress."""
        if self._looking is not None:
            self._looking.cancel()

    def _begin(self) -> None:
        if self._looking is None:
            self._looked_s = self._clock_s()
            self._looking = asyncio.create_task(self._look(), name=f"keys of {self.name}")
            self._looking.add_done_callback(self._end)

    def _end(self, task: asyncio.Task[None]) -> None:
        self._looking = None
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("issuer not looked after", issuer=self.name, exc_info=error)

    async def _look(self) -> None:
        issuer = self.issuer
        try:
            document = await issuer.keys()
            keys = published_keys(document)
        except (OperationalError, ValueError) as error:
            if self.silent_since_s is None:
                self.silent_since_s = time.time()
                log.warning(
                    "issuer silent",
                    issuer=self.name,
                    why=str(error),
                    keys=len(self.keys),
                    effect="tokens signed with cached keys remain valid until they expire",
                )
            return
        if self.silent_since_s is not None:
            silent_s = round(time.time() - self.silent_since_s)
            log.warning("issuer answers again", issuer=self.name, was_silent_s=silent_s)
            self.silent_since_s = None
        if issuer is self.issuer:
            self._offer = issuer.known
        self._compare_clocks()
        if document != self._document:
            self._take(document, keys)
            await asyncio.to_thread(self._keep)

    def _compare_clocks(self) -> None:
        """Log a warning once if the provider's clock differs enough from ours to affect token
        validity.
        """
        is_off = abs(self.issuer.clock_ahead_s) > NOT_BEFORE_SKEW_S
        if is_off and not self._clock_is_off:
            log.warning(
                "issuer's clock differs",
                issuer=self.name,
                ahead_s=round(self.issuer.clock_ahead_s),
                effect="its tokens may be rejected as expired or not yet valid",
            )
        self._clock_is_off = is_off

    def _take(self, document: bytes, keys: dict[str, IssuerKey]) -> None:
        if not keys:
            log.error(
                "issuer has no key for tokens",
                issuer=self.name,
                effect="all of its tokens are rejected",
            )
        elif set(keys) != set(self.keys):
            log.warning("issuer's keys found", issuer=self.name, kids=sorted(keys))
        self._document, self.keys = document, keys
        self._changed()

    def _read_kept(self) -> None:
        """Load the keys cached by an earlier process. Ignore a file that is missing, corrupt or
        from another provider.
        """
        with suppress(OSError, ValueError, TypeError, AttributeError):
            found = json.loads(self._kept.read_bytes())
            if found["issuer"] == self.entry.url:
                self._document = str(found["keys"]).encode()
                self.keys = published_keys(self._document)

    def _keep(self) -> None:
        found = {"issuer": self.entry.url, "keys": self._document.decode()}
        try:
            self._kept.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_output(self._kept, json.dumps(found, indent=1).encode(), private=True)
        except OSError as error:
            log.warning(
                "issuer's keys not kept",
                file=str(self._kept),
                error=error.strerror,
                effect="after a restart, its tokens will be rejected until the provider is reachable",
            )


class IdentityProviders:
    """The key caches of all configured identity providers. `by_address` maps each current
    provider's URL to its cache.
    """

    def __init__(
        self, kept: Path, changed: Callable[[], None], registry: CollectorRegistry
    ) -> None:
        """Start with no identity providers, and register their metrics.

        `kept` is the folder in which the providers' keys are cached.
        """
        self.by_address: dict[str, ProviderKeyCache] = {}
        self._kept, self._changed = kept, changed
        self._silent = Gauge(
            "tallystick_issuer_silent_seconds",
            "Seconds for which an identity provider has been unreachable; 0 while it is reachable.",
            ["issuer"],
            registry=registry,
        )
        self._known = Gauge(
            "tallystick_issuer_keys",
            "Number of cached signing keys of an identity provider.",
            ["issuer"],
            registry=registry,
        )

    def take(self, entries: Iterable[IdentityProviderConfig]) -> None:
        """Replace the configured providers, keeping the cached keys of those that remain."""
        before = dict(self.by_address)
        self.by_address.clear()
        for entry in entries:
            found = before.pop(entry.url, None)
            if found is None:
                kept = self._kept / f"{quote(entry.name, safe='')}.json"
                found = ProviderKeyCache(entry, kept, self._changed)
            elif found.entry != entry:
                found.change(entry)
            self.by_address[entry.url] = found
        for gone in before.values():
            gone.close()
        self._silent.clear()
        self._known.clear()
        self._changed()
        self.measure()

    def tend(self) -> None:
        """Start any key refreshes that are due, without waiting for them. Call this every few
        seconds.
        """
        for found in self.by_address.values():
            found.tend()
        self.measure()

    def measure(self) -> None:
        """Update the provider metrics."""
        for found in self.by_address.values():
            since_s = found.silent_since_s
            self._silent.labels(found.name).set(0 if since_s is None else time.time() - since_s)
            self._known.labels(found.name).set(len(found.keys))

    def close(self) -> None:
        """Cancel all key refreshes in progress."""
        for found in self.by_address.values():
            found.close()
