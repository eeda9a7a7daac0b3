"""Records the clients that state an older protocol level or none, and serves `GET /v1/clients`.

A protocol upgrade can stop such clients, so `network level raise` lists them first. The record is
in memory and starts empty when the server starts.
"""

import re
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from aiohttp import web

from tallystick.common.bounded_cache import BoundedCache
from tallystick.network.wire.bounds import PARTICIPANTS_MAX
from tallystick.network.wire.client_level import CLIENT_LEVEL, LEVEL_HEADER
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server import bounds
from tallystick.server.auth.tokens import Principal, Scope
from tallystick.server.http.route import Handler, Route
from tallystick.server.http.schemas import Model

_NUMBER: Final = re.compile(r"[1-9][0-9]{0,4}")
_ACCEPT_PARAMETER: Final = re.compile(rf";\s*{LEVEL_HEADER}=(\w+)", re.IGNORECASE)


class OutdatedClient(Model):
    """A client that declared no protocol level, or a level older than the server's newest."""

    subject: str
    """The client's name in the server's log: `token:SUBJECT` or `key:NAME`."""
    participant: int | None
    level: int | None
    """The protocol level that the client declared, or null if it declared none."""
    last_seen_ms: int


class OutdatedClientsResponse(Model):
    """The outdated clients that this server has seen recently."""

    level_newest: int
    """The newest protocol level that the server supports. Clients at this level are not listed."""
    since_ms: int
    """The start of the period: seven days ago, or when the server started if that is later."""
    complete: bool
    """False if there were too many clients to list them all."""
    clients: list[OutdatedClient]


def build_clients_route(handler: Handler) -> Route:
    """Return the route `/v1/clients`, which nodes and the books service share."""
    return Route(
        "GET",
        "/v1/clients",
        handler,
        "clients",
        frozenset({Scope.READ_OWN, Scope.READ_ALL, Scope.OPERATE}),
        f"List the recent clients whose `{LEVEL_HEADER}` header was missing or named an older "
        "protocol level. The network's governor sees all clients; other banks see only their own.",
        OutdatedClientsResponse,
        refusals=(RejectReason.NOT_READY,),
    )


def read_client_protocol_level(headers: Mapping[str, str]) -> int | None:
    """Return the level that a request states, or None if it is missing or malformed.

    Browsers state it as a parameter of `Accept`, which every CORS policy allows.
    """
    text = headers.get(LEVEL_HEADER)
    if text is None:
        parameter = _ACCEPT_PARAMETER.search(headers.get("Accept", ""))
        text = parameter[1] if parameter else ""
    return int(text) if _NUMBER.fullmatch(text) else None


@dataclass(slots=True)
class _BankClients:
    last_seen_ms: BoundedCache[tuple[str, int | None], int]
    """By subject and stated level, oldest first. Two applications can share one subject."""
    evicted_ms: int = -1
    """When the client that was last evicted had been seen."""


class ClientLevels:
    """The outdated clients of one server. Each bank has its own limit, so that one bank's clients
    cannot displace another's.
    """

    def __init__(self, clock_s: Callable[[], float] = time.time) -> None:
        self._clock_s = clock_s
        self._started_ms = self._now_ms()
        self._banks: BoundedCache[int | None, _BankClients] = BoundedCache(
            limit=PARTICIPANTS_MAX + 1
        )

    def record_request(self, principal: Principal, headers: Mapping[str, str]) -> None:
        """Record an authenticated request, unless it states this release's level or a later one."""
        level = read_client_protocol_level(headers)
        if level is not None and level >= CLIENT_LEVEL:
            return
        bank_clients = self._banks.get(principal.participant)
        if bank_clients is None:
            new_clients = _BankClients(BoundedCache(limit=bounds.OUTDATED_CLIENTS_PER_BANK_MAX))
            bank_clients = self._banks.put(principal.participant, new_clients)
        key = (principal.name[: bounds.CLIENT_SUBJECT_LENGTH_MAX], level)
        last_seen = bank_clients.last_seen_ms
        if key not in last_seen and len(last_seen) == bounds.OUTDATED_CLIENTS_PER_BANK_MAX:
            # The oldest entry is about to be evicted, so remember when it was last seen.
            bank_clients.evicted_ms = next(iter(last_seen.values()))
        last_seen.put(key, self._now_ms(), refresh=True)

    def list_visible_clients(
        self, principal: Principal, governor_bank: int | None
    ) -> OutdatedClientsResponse:
        """Return the recent clients that `principal` may see, each bank's latest first.

        The governor's bank, and a supervisor or operator who belongs to no bank, see all of them.
        Raises `Refused(FORBIDDEN)` for a token that is bound to accounts.
        """
        if principal.accounts:
            raise Refused(RejectReason.FORBIDDEN, "This request requires a bank's own token.")
        if principal.participant is None:
            can_see_all = not principal.scopes.isdisjoint({Scope.READ_ALL, Scope.OPERATE})
            visible_banks = dict(self._banks) if can_see_all else {}
        elif principal.participant == governor_bank:
            visible_banks = dict(self._banks)
        else:
            own_clients = self._banks.get(principal.participant)
            visible_banks = {} if own_clients is None else {principal.participant: own_clients}
        since_ms = max(self._started_ms, self._now_ms() - bounds.OUTDATED_CLIENT_AGE_MS_MAX)
        # Interleave the banks by rank, so that no single bank can fill the response.
        ranked_clients = [
            (rank, participant, key, seen_ms)
            for participant, bank in visible_banks.items()
            for rank, (key, seen_ms) in enumerate(reversed(bank.last_seen_ms.items()))
            if seen_ms >= since_ms
        ]
        ranked_clients.sort(key=lambda entry: entry[0])
        listed_clients = ranked_clients[: bounds.OUTDATED_CLIENTS_PER_ANSWER_MAX]
        has_evicted = any(bank.evicted_ms >= since_ms for bank in visible_banks.values())
        return OutdatedClientsResponse(
            level_newest=CLIENT_LEVEL,
            since_ms=since_ms,
            complete=len(listed_clients) == len(ranked_clients) and not has_evicted,
            clients=[
                OutdatedClient(subject=subject, participant=bank, level=level, last_seen_ms=seen_ms)
                for _, bank, (subject, level), seen_ms in listed_clients
            ],
        )

    def _now_ms(self) -> int:
        return int(self._clock_s() * 1000)


CLIENT_LEVELS: web.AppKey[ClientLevels] = web.AppKey("client_levels", ClientLevels)
