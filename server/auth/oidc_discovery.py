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
from tallystick.common.errors import OperationalError
from tallystick.network.openid_client import ProviderEndpoints
from tallystick.server.auth.identity_providers import IdentityProviderConfig
from tallystick.server.auth.jwks import IssuerKey, parse_published_keys
from tallystick.server.auth.key_rotation import apply_rotations
from tallystick.server.auth.tokens import NOT_BEFORE_SKEW_S, ProviderPermissions

KEY_REFRESH_S: Final = 300.0
"""Refresh interval for a reachable provider, and thus how long a revoked key can be accepted."""
UNREACHABLE_RETRY_S: Final = 15.0
"""Retry interval for an unreachable provider."""
AGAIN_S: Final = 5.0
"""Minimum interval between refreshes triggered by unknown key ids."""
REFRESH_WAIT_S: Final = 3.0
"""Maximum time that a request waits for a key refresh."""

log = structlog.get_logger("tallystick.api")


class ProviderKeyCache:
    """The cached signing keys of one identity provider."""

    def __init__(
        self,
        config: IdentityProviderConfig,
        cache_file: Path,
        on_change: Callable[[], None],
        clock_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """Load any keys that an earlier process saved. `on_change` is called when keys change."""
        self.config = config
        self.issuer = config.create_client()
        self.keys: dict[str, IssuerKey] = {}
        self.unreachable_since_s: float | None = None
        """Unix time at which the current outage began, or None if the provider is reachable."""
        self._endpoints: ProviderEndpoints | None = None
        self._cache_file = cache_file
        self._on_change = on_change
        self._clock_s = clock_s
        self._document = b""
        self._has_clock_skew = False
        self._last_refresh_s = float("-inf")
        self._refresh_task: asyncio.Task[None] | None = None
        self._use_fixed_keys()
        self._load_cached_keys()

    @property
    def name(self) -> str:
        return self.config.name

    @property
    def permissions(self) -> ProviderPermissions:
        return self.config.powers

    @property
    def audience(self) -> str:
        return self.config.audience

    @property
    def scope_claims(self) -> tuple[str, ...]:
        return self.config.scope_claims

    @property
    def endpoints(self) -> ProviderEndpoints | None:
        """The identity provider's endpoint URLs, from its discovery document.

        None before the provider's keys are first fetched, and while the provider is unreachable.
        """
        return self._endpoints if self.unreachable_since_s is None else None

    def reconfigure(self, entry: IdentityProviderConfig) -> None:
        """Apply a new configuration for the same provider URL."""
        has_same_keys = entry.keys == self.config.keys
        self.config, self.issuer, self._endpoints = entry, entry.create_client(), None
        if not has_same_keys:  # otherwise this would undo their rotations
            self._use_fixed_keys()

    def refresh_if_due(self) -> None:
        interval_s = KEY_REFRESH_S if self.unreachable_since_s is None else UNREACHABLE_RETRY_S
        if self._clock_s() - self._last_refresh_s >= interval_s:
            self._start_refresh()

    def on_unknown_key(self) -> None:
        """Start a background refresh, unless the last one started less than `AGAIN_S` ago."""
        if self._clock_s() - self._last_refresh_s >= AGAIN_S:
            self._start_refresh()

    def follow_rotations(self, rotations: object) -> bool:
        """Apply the rotations of configured keys, and return whether the keys have changed."""
        if not self.config.keys:
            return False
        document = apply_rotations(self._document.decode(), self.config.url, rotations).encode()
        if document == self._document:
            return False
        self._apply_keys(document, parse_published_keys(document))
        self._save_cached_keys()
        return True

    async def refresh_and_wait(self) -> None:
        """Refresh the keys for an unknown key id and wait up to `REFRESH_WAIT_S` for the result.
        Concurrent callers share one refresh.
        """
        self.on_unknown_key()
        if self._refresh_task is not None:
            await asyncio.wait([self._refresh_task], timeout=REFRESH_WAIT_S)

    def close(self) -> None:
        """Cancel any refresh in progress."""
        if self._refresh_task is not None:
            self._refresh_task.cancel()

    def _use_fixed_keys(self) -> None:
        """Use the keys from the configuration, if it has any, instead of fetched ones."""
        if self.config.keys:
            self.close()
            self._document, self.unreachable_since_s = self.config.keys.encode(), None
            self.keys = parse_published_keys(self._document)

    def _start_refresh(self) -> None:
        if self._refresh_task is None and not self.config.keys:
            self._last_refresh_s = self._clock_s()
            self._refresh_task = asyncio.create_task(
                self._refresh_keys(), name=f"keys of {self.name}"
            )
            self._refresh_task.add_done_callback(self._on_refresh_done)

    def _on_refresh_done(self, task: asyncio.Task[None]) -> None:
        self._refresh_task = None
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("issuer not looked after", issuer=self.name, exc_info=error)

    async def _refresh_keys(self) -> None:
        issuer = self.issuer
        try:
            document = await issuer.fetch_keys()
            keys = parse_published_keys(document)
        except (OperationalError, ValueError) as error:
            if self.unreachable_since_s is None:
                self.unreachable_since_s = time.time()
                log.warning(
                    "issuer silent",
                    issuer=self.name,
                    why=str(error),
                    keys=len(self.keys),
                    effect="tokens signed with cached keys remain valid until they expire",
                )
            return
        if self.unreachable_since_s is not None:
            outage_s = round(time.time() - self.unreachable_since_s)
            log.warning("issuer answers again", issuer=self.name, was_silent_s=outage_s)
            self.unreachable_since_s = None
        if issuer is self.issuer:  # not reconfigured during the request
            self._endpoints = issuer.endpoints
        self._check_clock_skew()
        if document != self._document:
            self._apply_keys(document, keys)
            await asyncio.to_thread(self._save_cached_keys)

    def _check_clock_skew(self) -> None:
        """Warn once if the provider's clock differs enough from ours to affect token validity."""
        has_skew = abs(self.issuer.clock_ahead_s) > NOT_BEFORE_SKEW_S
        if has_skew and not self._has_clock_skew:
            log.warning(
                "issuer's clock differs",
                issuer=self.name,
                ahead_s=round(self.issuer.clock_ahead_s),
                effect="its tokens may be rejected as expired or not yet valid",
            )
        self._has_clock_skew = has_skew

    def _apply_keys(self, document: bytes, keys: dict[str, IssuerKey]) -> None:
        if not keys:
            log.error(
                "issuer has no key for tokens",
                issuer=self.name,
                effect="all of its tokens are rejected",
            )
        elif set(keys) != set(self.keys):
            log.warning("issuer's keys found", issuer=self.name, kids=sorted(keys))
        self._document, self.keys = document, keys
        self._on_change()

    def _load_cached_keys(self) -> None:
        """Load the keys cached by an earlier process. Ignore a file that is missing, corrupt or
        from another provider, and rotations of other keys than the configured ones.
        """
        with suppress(OSError, ValueError, TypeError, AttributeError, KeyError):
            cached = json.loads(self._cache_file.read_bytes())
            source = cached["issuer"], cached.get("configured", "")
            if source == (self.config.url, self.config.keys):
                self._document = str(cached["keys"]).encode()
                self.keys = parse_published_keys(self._document)

    def _save_cached_keys(self) -> None:
        cached = {"issuer": self.config.url, "keys": self._document.decode()}
        if self.config.keys:
            cached["configured"] = self.config.keys
        try:
            self._cache_file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_output(self._cache_file, json.dumps(cached, indent=1).encode(), private=True)
        except OSError as error:
            log.warning(
                "issuer's keys not kept",
                file=str(self._cache_file),
                error=error.strerror,
                effect="after a restart, its tokens will be rejected until the provider is reachable",
            )


class IdentityProviders:
    """The key caches of all configured identity providers. `by_url` maps each current
    provider's URL to its cache.
    """

    def __init__(
        self, cache_folder: Path, on_change: Callable[[], None], registry: CollectorRegistry
    ) -> None:
        """Start with no providers and register their metrics. Keys are kept in `cache_folder`."""
        self.by_url: dict[str, ProviderKeyCache] = {}
        self._cache_folder = cache_folder
        self._on_change = on_change
        self._outage_gauge = Gauge(
            "tallystick_issuer_silent_seconds",
            "Seconds for which an identity provider has been unreachable; 0 while it is reachable.",
            ["issuer"],
            registry=registry,
        )
        self._key_count_gauge = Gauge(
            "tallystick_issuer_keys",
            "Number of cached signing keys of an identity provider.",
            ["issuer"],
            registry=registry,
        )

    def replace_providers(self, configs: Iterable[IdentityProviderConfig]) -> None:
        """Replace the configured providers, keeping the cached keys of those that remain."""
        previous_caches = dict(self.by_url)
        self.by_url.clear()
        for config in configs:
            if risk := config.describe_risk():
                log.warning("issuer's settings unsafe", issuer=config.name, why=risk)
            cache = previous_caches.pop(config.url, None)
            if cache is None:
                cache_file = self._cache_folder / f"{quote(config.name, safe='')}.json"
                cache = ProviderKeyCache(config, cache_file, self._on_change)
            elif cache.config != config:
                cache.reconfigure(config)
            self.by_url[config.url] = cache
        for removed_cache in previous_caches.values():
            removed_cache.close()
        self._outage_gauge.clear()
        self._key_count_gauge.clear()
        self._on_change()
        self.update_metrics()

    def refresh_due_keys(self) -> None:
        """Start the key refreshes that are due in the background. Call this every few seconds."""
        for cache in self.by_url.values():
            cache.refresh_if_due()
        self.update_metrics()

    def update_metrics(self) -> None:
        for cache in self.by_url.values():
            since_s = cache.unreachable_since_s
            self._outage_gauge.labels(cache.name).set(
                0 if since_s is None else time.time() - since_s
            )
            self._key_count_gauge.labels(cache.name).set(len(cache.keys))

    def close(self) -> None:
        """Cancel all key refreshes in progress."""
        for cache in self.by_url.values():
            cache.close()
