"""Limits how much each principal and participant may request per second (by `limits`' moving window), and how much is
under way at once.

The library's own memory store starts a timer thread every 10 ms and keeps one list entry per unit. The store here
keeps one entry per hit, needs no thread, has a bounded number of keys, and gets its clock from outside, so that
tests need no sleep.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from limits import RateLimitItem, RateLimitItemPerSecond
from limits.storage import MovingWindowSupport, Storage
from limits.strategies import MovingWindowRateLimiter

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server import bounds
from tallystick.server.ratelimit.redis_quotas import Leases

NOTHING_TAKEN: Final = "Nothing was taken from this request; what an earlier one handed in stands."
"""More cannot be said of transactions that nobody has looked up: the same ones may have settled before."""


_OWN: Final = "looks/"


@dataclass(frozen=True, slots=True)
class RequestRules:
    """Limits of requests beside that of each principal. Without any, a request costs nothing more."""

    bank_per_s: int = 0
    """Requests of all principals of one bank; 0: no limit."""
    route_per_s: Mapping[str, int] = field(default_factory=dict)
    """Route → requests of one bank, or of one principal without a bank."""


@dataclass(slots=True)
class _Window:
    hits: deque[tuple[float, int]] = field(default_factory=deque)
    total: int = 0

    def forget_before(self, moment: float) -> None:
        while self.hits and self.hits[0][0] <= moment:
            self.total -= self.hits.popleft()[1]


class WindowStore(Storage, MovingWindowSupport):
    """Keeps moving windows in memory, at most `keys_max`; the key that has been idle longest is dropped first."""

    STORAGE_SCHEME = ["tallystick-windows"]

    def __init__(
        self,
        now_s: Callable[[], float],
        keys_max: int = bounds.QUOTA_PRINCIPALS_MAX,
        leases: Leases | None = None,
    ) -> None:
        """`leases`: what other gateways admit counts as well, but for look-ups, which cost this one alone."""
        super().__init__()
        self._leases = leases
        self._now_s = now_s
        self._keys_max = keys_max
        self._windows: OrderedDict[str, _Window] = OrderedDict()

    @property
    def base_exceptions(self) -> type[Exception]:
        return ValueError

    def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        """Count `amount` and return True if the last `expiry` seconds then hold at most `limit`; else return False."""
        now = self._now_s()
        window = self._windows.setdefault(key, _Window())
        self._windows.move_to_end(key)
        if len(self._windows) > self._keys_max:
            self._windows.popitem(last=False)
        window.forget_before(now - expiry)
        if window.total + amount > limit:
            return False
        if (
            self._leases is not None
            and not key.startswith(_OWN)
            and not self._leases.take(key, limit, expiry, amount)
        ):
            return False
        window.hits.append((now, amount))
        window.total += amount
        return True

    def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        """Return the start of the window in seconds, and the units in it."""
        window = self._windows.get(key)
        if window is None:
            return self._now_s(), 0
        window.forget_before(self._now_s() - expiry)
        return (window.hits[0][0] if window.hits else self._now_s()), window.total

    def check(self) -> bool:
        return True

    def reset(self) -> int:
        count = len(self._windows)
        self._windows.clear()
        return count

    def clear(self, key: str) -> None:
        self._windows.pop(key, None)

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        raise NotImplementedError("this store serves moving windows only")

    def get(self, key: str) -> int:
        raise NotImplementedError("this store serves moving windows only")

    def get_expiry(self, key: str) -> float:
        raise NotImplementedError("this store serves moving windows only")


class Room:
    """Limits something that clients occupy at once, for each principal and in all."""

    def __init__(
        self, each_max: int, all_max: int, what: str, nothing_done: str = NOTHING_TAKEN
    ) -> None:
        """`what` names the thing in the refusal, which ends with `nothing_done`."""
        self._each_max = each_max
        self._all_max = all_max
        self._refusal = f"Too many {what}. {nothing_done}"
        self._of: dict[str, int] = {}
        self._total = 0

    @contextmanager
    def of(self, principal: str, size: int) -> Iterator[None]:
        """Occupy `size` more while the context is open. Raises `Refused(OVERLOADED)` if that is too much; a single
        one is never too much."""
        mine = self._of.get(principal, 0)
        if (mine and mine + size > self._each_max) or (
            self._total and self._total + size > self._all_max
        ):
            raise Refused(RejectReason.OVERLOADED, self._refusal)
        self._of[principal] = mine + size
        self._total += size
        try:
            yield
        finally:
            self._total -= size
            left = self._of[principal] - size
            if left:
                self._of[principal] = left
            else:
                del self._of[principal]


def _per_s(amount: int, namespace: str) -> RateLimitItem | None:
    return RateLimitItemPerSecond(amount, namespace=namespace) if amount else None


class Quotas:
    """The quotas of one server: requests and transactions per second of each principal and participant, and bounds
    on what is under way at once."""

    def __init__(
        self,
        requests_per_s: int,
        transactions_per_s: int,
        participant_transactions_per_s: int,
        now_s: Callable[[], float],
        nothing_done: str = NOTHING_TAKEN,
        rules: RequestRules | None = None,
        leases: Leases | None = None,
    ) -> None:
        """`nothing_done` ends each refusal: it says what has become of the request. `leases`: several gateways share these quotas."""
        self._nothing_done = nothing_done
        self._limiter = MovingWindowRateLimiter(WindowStore(now_s, leases=leases))
        rules = rules or RequestRules()
        self._bank = _per_s(rules.bank_per_s, "banks")
        self._routes = {
            route: _per_s(per_s, f"routes/{route}") for route, per_s in rules.route_per_s.items()
        }
        self._requests = RateLimitItemPerSecond(requests_per_s, namespace="requests")
        self._transactions = RateLimitItemPerSecond(transactions_per_s, namespace="transactions")
        self._participants = RateLimitItemPerSecond(
            participant_transactions_per_s, namespace="participants"
        )
        looks_per_s = min(transactions_per_s, bounds.LOOKS_PER_S_MAX)
        self._looks = RateLimitItemPerSecond(looks_per_s, namespace="looks")
        self.waiting = Room(
            bounds.WAITING_PER_PRINCIPAL_MAX,
            bounds.WAITING_MAX,
            "submissions wait for their answer",
            nothing_done,
        )
        self.under_way = Room(
            bounds.REQUESTS_PER_PRINCIPAL_MAX,
            bounds.CONNECTIONS_MAX,
            "requests are under way",
            nothing_done,
        )
        """Requests that have no answer yet."""
        self.reading = Room(
            bounds.READING_BYTES_PER_PRINCIPAL_MAX,
            bounds.READING_BYTES_MAX,
            "request bodies are under way",
            nothing_done,
        )
        """Bytes of request bodies that are being read or answered."""
        self.answering = Room(
            bounds.ANSWERING_BYTES_PER_PRINCIPAL_MAX,
            bounds.ANSWERING_BYTES_MAX,
            "answers wait to be read",
            nothing_done,
        )
        """Bytes of answers that clients have not read yet."""

    def take_request(
        self, principal: str, participant: ParticipantId | int | None = None, route: str = ""
    ) -> None:
        """Count one request. Raises `Refused(QUOTA_SPENT)` if the principal, its bank, or the bank on this route has used
        up its requests of the last second."""
        if not self._limiter.hit(self._requests, principal):
            self._refuse(self._requests, "The quota")
        whose = principal if participant is None else f"bank {participant}"
        bank, of_route = self._bank, self._routes.get(route)
        if bank and participant is not None and not self._limiter.hit(bank, whose):
            self._refuse(bank, "The bank's quota")
        if of_route and not self._limiter.hit(of_route, whose):
            self._refuse(of_route, f"The quota of {route}")

    async def admit_request(
        self, principal: str, participant: ParticipantId | int | None, route: str
    ) -> None:
        """`take_request`, whose refusal comes after `REFUSED_S`: a client that asks again at once on each connection would
        else cost the others more than what it is refused."""
        try:
            self.take_request(principal, participant, route)
        except Refused:
            await asyncio.sleep(bounds.REFUSED_S)
            raise

    def _refuse(self, quota: RateLimitItem, whose: str, what: str = "requests") -> None:
        raise Refused(
            RejectReason.QUOTA_SPENT,
            f"{whose} is {quota.amount} {what} per second. {self._nothing_done}",
        )

    def request_max(self, participant: ParticipantId | None) -> int:
        """Return how many transactions one request may have: what both quotas allow in a second, since more would
        never fit."""
        quotas = (
            [self._transactions]
            if participant is None
            else [self._transactions, self._participants]
        )
        return min(quota.amount for quota in quotas)

    def take_transactions(
        self, principal: str, participant: ParticipantId | None, count: int
    ) -> None:
        """Count `count` transactions. Raises `Refused(QUOTA_SPENT)`, and counts none, if they exceed what the
        principal or its participant may submit in a second. All principals of a participant share its quota; with
        `participant` None only the principal's counts."""
        wanted = self._of(principal, participant)
        for quota, key, whose in wanted:
            if not self._limiter.test(quota, key, cost=count):
                self._refuse(quota, whose, "transactions")
        for quota, key, whose in wanted:
            if not self._limiter.hit(quota, key, cost=count):  # other gateways have spent it
                self._refuse(quota, whose, "transactions")

    def take_some(self, principal: str, participant: ParticipantId | None, count: int) -> int:
        """Count as many of `count` transactions as fit now, and return their number. Raises `Refused(QUOTA_SPENT)`
        if none fits."""
        left = [
            self._limiter.get_window_stats(quota, key).remaining
            for quota, key, _ in self._of(principal, participant)
        ]
        taken = max(1, min(count, *left))
        self.take_transactions(principal, participant, taken)
        return taken

    def take_looks(self, principal: str, count: int) -> int:
        """Return how many of `count` refused transactions may be looked up on the ledger now, and count them."""
        left = self._limiter.get_window_stats(self._looks, principal).remaining
        taken = min(count, left)
        if taken:
            self._limiter.hit(self._looks, principal, cost=taken)
        return taken

    def _of(
        self, principal: str, participant: ParticipantId | None
    ) -> list[tuple[RateLimitItem, str, str]]:
        """Return each quota that applies: (quota, its key, its name for a refusal)."""
        found: list[tuple[RateLimitItem, str, str]] = [(self._transactions, principal, "The quota")]
        if participant is not None:
            found.append((self._participants, str(participant), "The participant's quota"))
        return found
