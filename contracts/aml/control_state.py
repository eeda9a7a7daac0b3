"""A block's working copy of one account's or customer's controls record."""

from bisect import bisect_left
from collections.abc import Callable
from operator import itemgetter
from typing import Final, TypeAlias

from msgspec import Struct, msgpack

from tallystick.contracts.aml.counters import SLOT_MS, RollingCounter
from tallystick.network.proofs.control_records import (
    CONTROLS_RECORD,
    Flow,
    IncomingFinding,
    Restriction,
    StoredLimitSet,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX

Flows: TypeAlias = list[RollingCounter | None]
"""One asset's counters, indexed by `Flow`. None if the flow is not counted."""

_Amounts: TypeAlias = tuple[tuple[str, int], ...]

SENT, RECEIVED, HELD, DEFERRED = map(int, Flow)


class ControlState(Struct, array_like=True, tag=1, gc=False):
    """The modifiable form of a `ControlsRecord`.

    The fields are in record order, so decoding and encoding take a single step each.
    """

    customer: bytes = b""
    members: tuple[bytes, ...] = ()
    restrictions: tuple[Restriction, ...] = ()
    limits: tuple[tuple[str, StoredLimitSet], ...] = ()
    counters: tuple[tuple[str, Flows], ...] = ()
    reserved: _Amounts = ()
    incoming: tuple[IncomingFinding, ...] = ()
    incoming_total: int = 0
    holdings: _Amounts = ()

    def get_limit_set(self, asset: str) -> StoredLimitSet | None:
        """Return the account's own limit rows for an asset, if it has any."""
        return dict(self.limits).get(asset)

    def set_limits(self, asset: str, stored: StoredLimitSet) -> None:
        self.limits = tuple(sorted({**dict(self.limits), asset: stored}.items()))

    def get_flow_counters(self, asset: str) -> Flows:
        """Return the modifiable counters of an asset."""
        for code, flows in self.counters:
            if code == asset:
                return flows
        flows = [None] * len(Flow)
        self.counters = tuple(sorted((*self.counters, (asset, flows)), key=itemgetter(0)))
        return flows

    def fast_path_deferred_minor(self, asset: str, time_ms: int) -> int | None:
        """Return the account's value in `Controls.unchecked`, provided that its tier has no row."""
        if self.customer or self.restrictions or self.limits:
            return None
        for code, (sent, received, held, deferred) in self.counters:
            if code == asset:
                if sent or received or held:
                    return None
                # An expired counter needs a profile too, which drops it.
                return 0 if deferred is None else deferred.daily_total_minor(time_ms) or None
        return 0

    def merge_counters(self, other: "ControlState", time_ms: int, overlaps: bool = False) -> None:
        """Take over the counters of an account that joins, or of a customer that is left."""
        for asset, flows in other.counters:
            for flow in SENT, RECEIVED, HELD:
                if (other_counter := flows[flow]) is not None:
                    counter = ensure_counter_rings(self.get_flow_counters(asset), flow, 0, time_ms)
                    counter.merge(other_counter, time_ms, overlaps)

    def count_counters_to_merge(self) -> int:
        """Return the number of counters that `merge_counters` takes from this state."""
        return sum(tally is not None for _, flows in self.counters for tally in flows[:DEFERRED])

    def find_restrictions(self, by_authority: bool, reference: bytes) -> list[Restriction]:
        """Return the bank's or the authority's restrictions with this reference.

        From level 7, each blocked asset has one, and at most one of them has further flags.
        """
        key = by_authority, reference
        return [
            restriction
            for restriction in self.restrictions
            if (restriction.by_authority, restriction.reference) == key
        ]

    def replace_restriction(self, before: Restriction | None, after: Restriction) -> None:
        """Add a restriction in place of `before`, or only remove that if `after` has no flags."""
        remaining = tuple(entry for entry in self.restrictions if entry is not before)
        self.restrictions = (*remaining, after) if after.flags else remaining

    def can_add_restriction(self, by_authority: bool, is_pooled: bool = False) -> bool:
        """Return whether one more restriction fits. A bank cannot use up the authority's share.

        `is_pooled` selects the bank's larger share on its own accounts, which level 8 introduces.
        """
        used = sum(restriction.by_authority == by_authority for restriction in self.restrictions)
        is_larger = is_pooled and not by_authority
        return used < (bounds.POOLED_RESTRICTIONS_MAX if is_larger else bounds.RESTRICTIONS_MAX)

    def reserve(self, asset: str, change_minor: int) -> None:
        """Increase or decrease the funds that the account's pending payments have reserved."""
        self.reserved = _adjust_amount(self.reserved, asset, change_minor)

    def add_holdings(self, asset: str, change_minor: int) -> None:
        """Increase or decrease the total funds of the customer's accounts."""
        self.holdings = _adjust_amount(self.holdings, asset, change_minor)

    def record_incoming_finding(self, finding: IncomingFinding) -> None:
        self.incoming = (*self.incoming, finding)[-bounds.INCOMING_FINDINGS_MAX :]
        self.incoming_total += 1

    def encode_or_none(self) -> bytes | None:
        """Return the record at the end of the block, or None if it is empty."""
        # Clamp each counter to the maximum amount, and drop the assets that have no counters.
        for _, flows in self.counters:
            is_unused = True
            for counter in flows:
                if counter is not None:
                    is_unused = False
                    if counter.amount_minor > AMOUNT_MINOR_MAX:
                        counter.amount_minor = AMOUNT_MINOR_MAX
            if is_unused:
                remaining_entries = [entry for entry in self.counters if entry[1] is not flows]
                self.counters = tuple(remaining_entries)
        record: bytes = _encode(self)
        return None if record == _EMPTY else record


decode_state: Final[Callable[[bytes], ControlState]] = msgpack.Decoder(ControlState).decode
"""Decodes a controls record that this node wrote, or that a certified state root covers."""
_encode: Final = CONTROLS_RECORD.encode
_EMPTY: Final = _encode(ControlState())


def ensure_counter_rings(flows: Flows, flow: int, ring_bits: int, time_ms: int) -> RollingCounter:
    """Start the rings in `ring_bits` unless they exist, and return the flow's counter.

    A ring keeps counting after its limit row is removed. Otherwise a short change of tier would
    reset a total.
    """
    counter = flows[flow]
    if counter is None:
        counter = flows[flow] = RollingCounter(time_ms // SLOT_MS)
    elif counter.slot < time_ms // SLOT_MS:
        counter.advance(time_ms)
    counter.start(ring_bits, time_ms)
    if flow == SENT:
        held_counter = flows[HELD]
        if held_counter is not None:
            held_counter.start(ring_bits, time_ms)
    return counter


def _adjust_amount(amounts: _Amounts, asset: str, change_minor: int) -> _Amounts:
    """Return `amounts` with one asset's amount changed, sorted by asset and without zeros."""
    if len(amounts) == 1 and amounts[0][0] == asset:  # the common case
        total_minor = amounts[0][1] + change_minor
        return ((asset, total_minor),) if total_minor else ()
    index = bisect_left(amounts, (asset,))
    is_present = index < len(amounts) and amounts[index][0] == asset
    total_minor = change_minor + (amounts[index][1] if is_present else 0)
    entry = ((asset, total_minor),) if total_minor else ()
    return amounts[:index] + entry + amounts[index + is_present :]
