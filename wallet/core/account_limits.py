"""How much an account may still send, and which rule says so, read from proven records.

A wallet asks nobody to apply the rules for it: R01 bounds each payment, R04 the sum of 24 hours, which the ledger keeps by the hour of block
time and so over up to 25. Not here: asking for the records (`wallet._api.holds`).
"""

from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal
from enum import StrEnum
from operator import itemgetter
from typing import Final, TypeAlias

import msgspec

from tallystick.network.proofs.governance_records import Limit, in_force, limits_in
from tallystick.network.proofs.hex_repr import readable
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core import account_record
from tallystick.wallet.core.tx_builder import Terms

HOUR_MS: Final = 3_600_000
HOURS: Final = 25
"""Hours that count into the limit for 24 hours: the running one has only begun."""

CAP, PEOPLE, ROLLING = 1, 2, 4
"""Numbers of the rules."""


class Bound(StrEnum):
    """What bounds the next payment."""

    BALANCE = "balance"
    CAP = "R01"
    """The limit for one payment."""
    ROLLING = "R04"
    """The limit for 24 hours."""
    NO_RULE = "no rule"
    """No limit is set for this asset and tier, and what is not set is not allowed."""


SENTENCES: Final[Mapping[Bound, str]] = {
    Bound.BALANCE: "that is all there is",
    Bound.CAP: "the limit for one payment",
    Bound.ROLLING: "the limit for 24 hours",
    Bound.NO_RULE: "no limit is set for this asset, and what is not set is not allowed",
}


@dataclass(frozen=True, slots=True)
class AssetLimit:
    """What an account may send of one asset."""

    asset: str
    next_payment: Decimal
    """The largest payment that would settle now."""
    bound: Bound
    """Why it is not more."""
    balance: Decimal
    one_payment: Decimal | None
    """The limit for each payment; None if none is set."""
    in_24_hours: Decimal | None
    sent: Decimal
    """What counts into the limit for 24 hours."""
    asks_up_to: Decimal | None
    """Above the limits, a payment that may wait waits for a person, up to this amount; None: it is rejected."""
    more_at_ms: int | None
    """When more of the 24 hours' limit is free again, in milliseconds since 1970; None if nothing counts."""

    def __str__(self) -> str:
        return f"{self.next_payment} {self.asset}: {SENTENCES[self.bound]}"


@dataclass(frozen=True, slots=True)
class Limits:
    """What an account may send, as of one certified block."""

    account: AccountId
    tier: int
    height: int
    time_ms: int
    assets: Mapping[str, AssetLimit]
    """By code: each asset of which the account holds something."""
    proofs: tuple[ProvenRecord, ProvenRecord]
    """The account's record and that of the rules: `record_to_bytes` writes them as files that verify."""

    __repr__ = readable

    def __str__(self) -> str:
        return "\n".join(map(str, self.assets.values())) or "this account holds nothing"


def limits_of(
    account: AccountId, record: ProvenRecord, rules: ProvenRecord, terms: Terms
) -> Limits:
    """Return what an account may send. The two records were verified. `Refused(UNKNOWN_ACCOUNT)` if there is no such account."""
    if record.value is None:
        raise Refused(RejectReason.UNKNOWN_ACCOUNT)
    header = record.block.header
    held = account_record.read(record.value)
    holding = in_force(limits_in(rules.value), header.height + 1)
    mine = {(each.asset, each.rule): each for each in holding if each.tier == held.tier}
    sent = {code: _hours(window, header.time_ms) for code, window in held.sent}
    assets = {
        code: _of_asset(code, minor, mine, sent.get(code, {}), terms)
        for code, minor in held.balances
        if minor
    }
    return Limits(account, held.tier, header.height, header.time_ms, assets, (record, rules))


def _hours(window: object, time_ms: int) -> dict[int, int]:
    """Return what an account sent in each hour that still counts: number of the hour → minor units."""
    hour, current_minor, _, earlier = msgspec.convert(window, _Window)
    oldest = time_ms // HOUR_MS - HOURS + 1
    return {at: minor for at, minor in (*earlier, (hour, current_minor)) if at >= oldest}


_Window: TypeAlias = tuple[int, int, int, tuple[tuple[int, int], ...]]
"""As `contracts.aml.rolling_window` writes it: the last hour, what left in it, the sum of the earlier ones, each of these."""


def _of_asset(
    code: str,
    balance_minor: int,
    limits: Mapping[tuple[str, int], Limit],
    hours: Mapping[int, int],
    terms: Terms,
) -> AssetLimit:
    cap, rolling, people = (limits.get((code, rule)) for rule in (CAP, ROLLING, PEOPLE))
    sent_minor = min(sum(hours.values()), bounds.AMOUNT_MINOR_MAX)
    bound, next_minor = Bound.NO_RULE, 0
    if cap is not None and rolling is not None:
        left_minor = max(0, rolling.limit_minor - sent_minor)
        bound, next_minor = min(
            (Bound.BALANCE, balance_minor),
            (Bound.CAP, cap.limit_minor),
            (Bound.ROLLING, left_minor),
            key=itemgetter(1),
        )

    def amount(minor: int) -> Decimal:
        return Decimal(terms.text(minor, code))

    def limit(found: Limit | None) -> Decimal | None:
        return None if found is None else amount(found.limit_minor)

    return AssetLimit(
        asset=code,
        next_payment=amount(next_minor),
        bound=bound,
        balance=amount(balance_minor),
        one_payment=limit(cap),
        in_24_hours=limit(rolling),
        sent=amount(sent_minor),
        asks_up_to=limit(people),
        more_at_ms=(min(hours) + HOURS) * HOUR_MS if hours else None,
    )
