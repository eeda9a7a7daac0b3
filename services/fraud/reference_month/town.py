"""The town's accounts, grouped by role, and the payments that the scenarios add to it."""

from typing import NamedTuple

from tallystick.services.fraud.reference_month.draws import Draws
from tallystick.services.fraud.reference_month.records import Kind
from tallystick.services.fraud.reference_month.timeline import (
    DAY_MS,
    END_MS,
    START_MS,
    TOTAL_DAYS,
    moment,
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
    """A payment before it has its id. The payer and payee are indexes into `Town.holders`."""

    time_ms: int
    payer: int
    payee: int
    amount_minor: int
    pattern: str = ""
    case: str = ""


class Town:
    """Mutable state shared by the scenarios. Each role is a list of indexes into `holders`."""

    def __init__(self, draws: Draws, scale: float) -> None:
        self.draws = draws
        self.scale = scale
        self.holders: list[Holder] = []
        self.transfers: list[Transfer] = []
        self.residents = self._group("person", 1330)
        self.newcomers = self._group("person", 90, new=True)
        self.rarely_used = self._group("person", 150)
        self.landlords = self._group("business", 12) + self.residents[: self.count(25)]
        self.utilities = self._group("business", 8)
        self.shops = self._group("business", 75)
        self.online_merchants = self._group("business", 35)
        self.new_merchants = self._group("business", 12, new=True)
        self.suppliers = self._group("business", 45) + self._group("business", 6, new=True)
        self.employers = self._group("business", 30)
        self.dealers = self._group("business", 14)  # vehicles, building work and travel
        self.agencies = self._group("business", 8)  # collect money on behalf of suppliers
        self.exchanges = self._group("business", 6)  # brokers and remittance services

    def count(self, at_full_scale: int) -> int:
        """Scale a count, keeping at least two so that every role offers a choice."""
        return max(2, int(at_full_scale * self.scale + 0.5))

    def open(self, kind: Kind, opened_ms: int | None = None) -> int:
        """Add an account and return its index. By default it predates the warm-up."""
        draws = self.draws
        if opened_ms is None:
            opened_ms = moment(draws, -1 - int(min(9000, draws.skewed(1300, 1.2))))
        surname = draws.choice(_STEMS) + draws.choice(_ENDINGS)
        if kind == "person":
            name = f"{draws.choice(_GIVEN_NAMES)} {surname}"
        else:
            name = f"{surname} {draws.choice(_COMPANY_FORMS)}"
        self.holders.append(Holder(draws.choice(_BANKS), kind, name, opened_ms))
        return len(self.holders) - 1

    def first_day(self, account: int) -> int:
        """Return the first full day of the generated period on which the account is open."""
        return max(0, (self.holders[account].opened_ms - START_MS) // DAY_MS + 1)

    def is_possible(self, time_ms: int, payer: int, payee: int) -> bool:
        """Return whether the time is in the period and two distinct accounts are open then."""
        return (
            START_MS <= time_ms < END_MS
            and payer != payee
            and self.holders[payer].opened_ms < time_ms
            and self.holders[payee].opened_ms < time_ms
        )

    def pay(self, time_ms: int, payer: int, payee: int, amount_minor: int, pattern: str) -> bool:
        """Record a legitimate payment if it is possible, and return whether it was."""
        possible = self.is_possible(time_ms, payer, payee)
        if possible:
            self.transfers.append(Transfer(time_ms, payer, payee, amount_minor, pattern))
        return possible

    def _group(self, kind: Kind, at_full_scale: int, *, new: bool = False) -> list[int]:
        draws = self.draws
        return [
            self.open(kind, moment(draws, draws.integer(0, TOTAL_DAYS - 4)) if new else None)
            for _ in range(self.count(at_full_scale))
        ]
