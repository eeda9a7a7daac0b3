"""The town's accounts, grouped by role, and the payments that the scenarios add to it."""

from typing import NamedTuple

from tallystick.common.time_units import DAY_MS
from tallystick.services.fraud.reference_month.draws import RandomSource
from tallystick.services.fraud.reference_month.records import Kind
from tallystick.services.fraud.reference_month.timeline import (
    END_MS,
    START_MS,
    TOTAL_DAYS,
    random_time,
)

# Repetition sets each bank's market share.
_BANKS = ("alder",) * 4 + ("birch",) * 3 + ("cedar",) * 2 + ("dogwood",)
_GIVEN_NAMES = (
    *("Ada", "Amir", "Bea", "Caleb", "Dara", "Elena", "Femi", "Grace", "Hugo", "Imani", "Jonas"),
    *("Kei", "Lucia", "Mateo", "Nora", "Omar", "Priya", "Quinn", "Rosa", "Sam", "Tomas", "Wen"),
)
_STEMS = ("Ash", "Bram", "Cor", "Dun", "Elm", "Fen", "Gal", "Hol", "Kes", "Lor", "Mar", "Tor")
_ENDINGS = ("bery", "combe", "dell", "enko", "etti", "holt", "ingby", "mere", "ovan", "wick")
_COMPANY_FORMS = ("LLC", "Inc.", "& Co.", "Group", "Partners", "Trading", "Services")


class Holder(NamedTuple):
    """An account before it has its public id and opening balance."""

    bank: str
    kind: Kind
    name: str
    opened_ms: int


class Transfer(NamedTuple):
    """A payment without an id. The payer and payee are indexes into `SimulatedTown.holders`."""

    time_ms: int
    payer: int
    payee: int
    amount_minor: int
    pattern: str = ""
    case: str = ""


class SimulatedTown:
    """Mutable state shared by the scenarios. Each role is a list of indexes into `holders`."""

    def __init__(self, rng: RandomSource, scale: float) -> None:
        self.rng = rng
        self.scale = scale
        self.holders: list[Holder] = []
        self.transfers: list[Transfer] = []
        self.residents = self._open_accounts("person", 1330)
        self.newcomers = self._open_accounts("person", 90, new=True)
        self.rarely_used = self._open_accounts("person", 150)
        self.landlords = self._open_accounts("business", 12) + self.residents[: self.count(25)]
        self.utilities = self._open_accounts("business", 8)
        self.shops = self._open_accounts("business", 75)
        self.online_merchants = self._open_accounts("business", 35)
        self.new_merchants = self._open_accounts("business", 12, new=True)
        self.suppliers = self._open_accounts("business", 45)
        self.suppliers += self._open_accounts("business", 6, new=True)
        self.employers = self._open_accounts("business", 30)
        self.dealers = self._open_accounts("business", 14)  # vehicles, building work and travel
        self.agencies = self._open_accounts("business", 8)  # collect money on behalf of suppliers
        self.exchanges = self._open_accounts("business", 6)  # brokers and remittance services

    def count(self, full_count: int) -> int:
        """Scale a count, keeping at least two so that every role offers a choice."""
        return max(2, int(full_count * self.scale + 0.5))

    def open(self, kind: Kind, opened_ms: int | None = None) -> int:
        """Add an account and return its index. By default it predates the warm-up."""
        rng = self.rng
        if opened_ms is None:
            opened_ms = random_time(rng, -1 - int(min(9000, rng.log_normal(1300, 1.2))))
        surname = rng.choice(_STEMS) + rng.choice(_ENDINGS)
        if kind == "person":
            name = f"{rng.choice(_GIVEN_NAMES)} {surname}"
        else:
            name = f"{surname} {rng.choice(_COMPANY_FORMS)}"
        self.holders.append(Holder(rng.choice(_BANKS), kind, name, opened_ms))
        return len(self.holders) - 1

    def first_day(self, account: int) -> int:
        """Return the first full day of the generated period on which the account is open."""
        return max(0, (self.holders[account].opened_ms - START_MS) // DAY_MS + 1)

    def can_pay(self, time_ms: int, payer: int, payee: int) -> bool:
        """Return whether the time is in the period and two distinct accounts are open then."""
        return (
            START_MS <= time_ms < END_MS
            and payer != payee
            and self.holders[payer].opened_ms < time_ms
            and self.holders[payee].opened_ms < time_ms
        )

    def pay(self, time_ms: int, payer: int, payee: int, amount_minor: int, pattern: str) -> bool:
        """Record a legitimate payment if it is possible, and return whether it was."""
        is_possible = self.can_pay(time_ms, payer, payee)
        if is_possible:
            self.transfers.append(Transfer(time_ms, payer, payee, amount_minor, pattern))
        return is_possible

    def _open_accounts(self, kind: Kind, full_count: int, *, new: bool = False) -> list[int]:
        rng = self.rng
        return [
            self.open(kind, random_time(rng, rng.integer(0, TOTAL_DAYS - 4)) if new else None)
            for _ in range(self.count(full_count))
        ]
