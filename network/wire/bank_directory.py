"""The directory of a network's banks: those of the genesis document and those admitted later.

Every reader of the list of banks uses `Banks`. The caller supplies the later banks from a source
that it trusts, such as the proven `banks` record or the books service's table.
"""

from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Final, NamedTuple, Protocol

from msgspec import structs

from tallystick.network.wire.genesis import Genesis, ParticipantEntry
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.text_checks import fold_name, strip_whitespace

NAMES_LISTED_MAX: Final = 20
"""The maximum number of banks that an error message lists."""


class BankUpdate(Protocol):
    """A bank's admission or current status, such as an entry of the `banks` record."""

    @property
    def id(self) -> int: ...

    @property
    def name(self) -> str: ...

    @property
    def flags(self) -> int: ...

    @property
    def seed(self) -> bytes: ...


class BankSummary(NamedTuple):
    """A `BankUpdate` as a plain tuple, such as a database row."""

    id: int
    name: str
    flags: int = 0
    seed: bytes = b""


class Bank(ParticipantEntry, frozen=True):
    """A bank of the network.

    `keys`, `threshold` and `seed` are the values from when the bank joined, and may be outdated.
    For a bank admitted after genesis, `keys` and `seed` are empty if the data source omits them.

    Attributes:
        flags: The `BankFlag` restrictions on the whole bank, or 0 if it is active.
        is_founder: Whether the genesis document lists the bank.
    """

    flags: int = 0
    is_founder: bool = False


class Banks:
    """An immutable directory of banks.

    Iteration yields the founding banks in genesis order, and then the admitted banks by id.
    """

    def __init__(self, banks: Iterable[Bank] = ()) -> None:
        self._by_id: dict[int, Bank] = {bank.id: bank for bank in banks}
        self._by_text = {fold_name(bank.name): bank for bank in self}
        self._by_text |= {bank.name: bank for bank in self}
        self._by_text |= {str(bank.id): bank for bank in self}

    @staticmethod
    def of(genesis: Genesis, updates: Iterable[BankUpdate] = ()) -> "Banks":
        """Build the bank directory from the founding banks, and apply the admissions and status
        changes in `updates`.
        """
        return _list_founders(genesis.participants).with_updates(updates)

    def with_updates(self, updates: Iterable[BankUpdate]) -> "Banks":
        """Return a copy of the directory with these admissions and status changes applied.

        An update that is itself a `Bank` also supplies an admitted bank's keys. Updates never
        change a known bank's name or keys.
        """
        changed_banks: dict[int, Bank] = {}
        for update in updates:
            bank = changed_banks.get(update.id) or self.get(update.id)
            if isinstance(update, Bank) and (bank is None or not bank.keys):
                changed_banks[update.id] = update
            elif bank is None:
                bank_id = ParticipantId(update.id)
                changed_banks[bank_id] = Bank(
                    id=bank_id,
                    name=update.name,
                    keys=(),
                    threshold=1,
                    seed=update.seed,
                    flags=update.flags,
                )
            elif bank.flags != update.flags or (update.seed and not bank.seed):
                changed_banks[update.id] = structs.replace(
                    bank, flags=update.flags, seed=bank.seed or update.seed
                )
        if not changed_banks:
            return self
        banks = (self._by_id | changed_banks).values()
        # The founders come first and keep their order, because the sort is stable.
        return Banks(sorted(banks, key=lambda bank: -1 if bank.is_founder else bank.id))

    def __iter__(self) -> Iterator[Bank]:
        return iter(self._by_id.values())

    def __len__(self) -> int:
        return len(self._by_id)

    def __contains__(self, bank_id: object) -> bool:
        return bank_id in self._by_id

    def get(self, bank_id: int | None) -> Bank | None:
        """Return the bank with this id, or None."""
        return None if bank_id is None else self._by_id.get(bank_id)

    def find(self, name_or_id: str | int) -> Bank | None:
        """Return the bank with this id, or with this name in any letter case, or None."""
        text = strip_whitespace(str(name_or_id))
        return self._by_text.get(text) or self._by_text.get(fold_name(text))

    def find_by_key(self, key: bytes) -> Bank | None:
        """Return the first bank that joined with this root key, or None."""
        return next((bank for bank in self if key in bank.keys), None)

    def name_of(self, bank_id: int) -> str:
        """Return a bank's name, or "participant 7" if the bank is unknown."""
        bank = self.get(bank_id)
        return f"participant {bank_id}" if bank is None else bank.name

    def describe(self) -> str:
        """List the first few banks for an error message: "central-bank (1), bank-a (2)"."""
        listed = [f"{bank.name} ({bank.id})" for bank in self][:NAMES_LISTED_MAX]
        return ", ".join(listed) + (", …" if len(self) > NAMES_LISTED_MAX else "")


@lru_cache(maxsize=8)
def _list_founders(participants: tuple[ParticipantEntry, ...]) -> Banks:
    return Banks(
        Bank(entry.id, entry.name, entry.keys, entry.threshold, entry.seed, is_founder=True)
        for entry in participants
    )
