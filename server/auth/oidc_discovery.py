"""Holds the keys of issuers that are asked for them: each as last found, in memory and in a file.

Decided here: when an issuer is asked. Some minutes after it has answered, sooner while it is silent, and at once if a token names a key that
is not here, but then only once in `AGAIN_S`, whatever strangers send. A silent issuer changes nothing: its last keys count, also after a
restart. Not here: the bounds of a call (`network.openid_client`), which keys are fit (`server.auth.jwks`).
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
from tallystick.server.auth.identity_providers import IssuerEntry
from tallystick.server.auth.jwks import IssuerKey, published_keys
from tallystick.server.auth.tokens import NOT_BEFORE_SKEW_S, Powers

REGULARLY_S: Final = 300.0
"""Between two looks at an issuer that answers. A key that it has withdrawn counts for so long at most."""
SILENT_S: Final = 15.0
"""Between two looks at one that does not."""
AGAIN_S: Final = 5.0
"""Least time between two looks because of keys that are not here."""
WAIT_S: Final = 3.0
"""How long a request waits for such a look."""

log = structlog.get_logger("tallystick.api")


class FoundKeys:
    """One issuer and its keys as last found."""

    def __init__(
        self,
        entry: IssuerEntry,
        kept: Path,
        changed: Callable[[], None],
        clock_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """`kept`: the file for its keys, read now. `changed` is called whenever the keys are others than before."""
        self.entry = entry
        self.issuer = entry.client()
        self.keys: dict[str, IssuerKey] = {}
        self.silent_since_s: float | None = None
        """When it did not answer for the first time since it last did, in seconds since 1970."""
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
    def powers(self) -> Powers:
        return self.entry.powers

    @property
    def audience(self) -> str:
        return self.entry.audience

    @property
    def scope_claims(self) -> tuple[str, ...]:
        return self.entry.scope_claims

    @property
    def offer(self) -> ProviderEndpoints | None:
        """What it offers; None until it has given its keys as well, and while it is silent."""
        return self._offer if self.silent_since_s is None else None

    def change(self, entry: IssuerEntry) -> None:
        """Let the list's new entry for the same address count."""
        self.entry, self.issuer, self._offer = entry, entry.client(), None

    def tend(self) -> None:
        """Begin to ask the issuer if it is time to. Never waits."""
        rest_s = REGULARLY_S if self.silent_since_s is None else SILENT_S
        if self._clock_s() - self._looked_s >= rest_s:
            self._begin()

    def missed(self) -> None:
        """Begin to ask the issuer because a token names a key that is not here, unless that was done just now. Never waits."""
        if self._clock_s() - self._looked_s >= AGAIN_S:
            self._begin()

    async def look_again(self) -> None:
        """As `missed`, and wait for the answer for a while. Whoever comes meanwhile waits for the same one."""
        self.missed()
        if self._looking is not None:
            await asyncio.wait([self._looking], timeout=WAIT_S)

    def close(self) -> None:
        """Ask no more."""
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
                    effect="tokens under the keys that are known work until they expire",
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
        """Say once that tokens may look expired, or not valid yet, because one of the two clocks is off."""
        is_off = abs(self.issuer.clock_ahead_s) > NOT_BEFORE_SKEW_S
        if is_off and not self._clock_is_off:
            log.warning(
                "issuer's clock differs",
                issuer=self.name,
                ahead_s=round(self.issuer.clock_ahead_s),
                effect="its tokens may count as expired, or as not valid yet",
            )
        self._clock_is_off = is_off

    def _take(self, document: bytes, keys: dict[str, IssuerKey]) -> None:
        if not keys:
            log.error("issuer has no key for tokens", issuer=self.name, effect="none of them works")
        elif set(keys) != set(self.keys):
            log.warning("issuer's keys found", issuer=self.name, kids=sorted(keys))
        self._document, self.keys = document, keys
        self._changed()

    def _read_kept(self) -> None:
        """Take the keys that an earlier process found. A file that is missing, damaged or another issuer's is none."""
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
                effect="a restart while the issuer is silent would know none of its keys",
            )


class Issuers:
    """The issuers of the list, by their address. `by_address` always holds those that count now."""

    def __init__(
        self, kept: Path, changed: Callable[[], None], registry: CollectorRegistry
    ) -> None:
        """`kept`: the folder for the keys that are found."""
        self.by_address: dict[str, FoundKeys] = {}
        self._kept, self._changed = kept, changed
        self._silent = Gauge(
            "tallystick_issuer_silent_seconds",
            "For how long a token issuer has not answered; 0 while it does.",
            ["issuer"],
            registry=registry,
        )
        self._known = Gauge(
            "tallystick_issuer_keys",
            "Keys of a token issuer that are known.",
            ["issuer"],
            registry=registry,
        )

    def take(self, entries: Iterable[IssuerEntry]) -> None:
        """Let these count from now on. What is known of one that was there before stays."""
        before = dict(self.by_address)
        self.by_address.clear()
        for entry in entries:
            found = before.pop(entry.url, None)
            if found is None:
                kept = self._kept / f"{quote(entry.name, safe='')}.json"
                found = FoundKeys(entry, kept, self._changed)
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
        """Begin to ask those whose time has come. Never waits; call it every few seconds."""
        for found in self.by_address.values():
            found.tend()
        self.measure()

    def measure(self) -> None:
        """Set the metrics."""
        for found in self.by_address.values():
            since_s = found.silent_since_s
            self._silent.labels(found.name).set(0 if since_s is None else time.time() - since_s)
            self._known.labels(found.name).set(len(found.keys))

    def close(self) -> None:
        """Ask nobody any more."""
        for found in self.by_address.values():
            found.close()
