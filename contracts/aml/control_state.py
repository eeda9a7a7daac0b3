"""A block's working copy of one account's or customer's controls record."""

from tallystick.contracts.aml.counters import Tally
from tallystick.network.proofs.control_records import (
    CONTROLS_RECORD,
    ControlsRecord,
    Counter,
    Flow,
    IncomingFinding,
    Restriction,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.ids import AccountId

_EMPTY = ControlsRecord()


class ControlState:
    """The modifiable form of a `ControlsRecord`. Set `dirty` after changing a field directly."""

    __slots__ = ("customer", "dirty", "incoming", "incoming_total", "limits", "members", "reserved", "restrictions", "stored", "tallies")  # fmt: skip

    def __init__(self, stored: bytes | None) -> None:
        record = _EMPTY if stored is None else CONTROLS_RECORD.decode_own(stored)
        self.stored = stored
        self.dirty = False
        self.customer = record.customer
        self.members = record.members
        self.restrictions = record.restrictions
        self.limits = dict(record.limits)
        self.reserved = dict(record.reserved)
        self.incoming = record.incoming
        self.incoming_total = record.incoming_total
        self.tallies: dict[tuple[str, int], Tally] = {}
        for ring in record.counters:
            self.tally(ring.asset, ring.flow).rings[ring.bucket_ms] = ring

    def tally(self, asset: str, flow: int) -> Tally:
        """Return the totals of one flow of an asset. They are stored only if a ring is started."""
        found = self.tallies.get((asset, flow))
        if found is None:
            found = self.tallies[asset, flow] = Tally()
        return found

    def start_ring(self, asset: str, flow: int, bucket_ms: int, time_ms: int) -> Tally:
        """Start an empty ring unless it exists, and return the totals that it belongs to.

        A ring keeps counting after its limit row is removed. Otherwise a short change of tier would
        reset a total.
        """
        tally = self.tallies.get((asset, flow)) or self.tally(asset, flow)
        if bucket_ms not in tally.rings:
            tally.rings[bucket_ms] = Counter(asset, flow, bucket_ms, time_ms, ())
            self.dirty = True
        return tally

    def adopt(self, name: bytes, account: "ControlState", customer: bytes) -> None:
        """Add the account `name`, with its totals, to this customer."""
        self.members += (AccountId(name),)
        for (asset, flow), tally in account.tallies.items():
            if tally.rings and flow != Flow.DEFERRED:
                self.tally(asset, flow).absorb(tally)
        account.customer = customer
        self.dirty = account.dirty = True

    def restriction(self, by_authority: bool, reference: bytes) -> Restriction | None:
        """Return the bank's or the authority's restriction with this reference, if any."""
        wanted = by_authority, reference
        return next((r for r in self.restrictions if (r.by_authority, r.reference) == wanted), None)

    def put_restriction(self, changed: Restriction) -> None:
        """Add or replace a restriction, or remove it if it has no flags."""
        replaced = self.restriction(changed.by_authority, changed.reference)
        kept = tuple(each for each in self.restrictions if each is not replaced)
        self.restrictions = (*kept, changed) if changed.flags else kept
        self.dirty = True

    def has_room(self, by_authority: bool) -> bool:
        """Return whether one more restriction fits. A bank cannot use up the authority's share."""
        used = sum(each.by_authority == by_authority for each in self.restrictions)
        return used < bounds.RESTRICTIONS_MAX

    def reserve(self, asset: str, change_minor: int) -> None:
        """Increase or decrease the funds that pending payments have reserved."""
        self.reserved[asset] = self.reserved.get(asset, 0) + change_minor
        self.dirty = True

    def record_incoming(self, finding: IncomingFinding) -> None:
        self.incoming = (*self.incoming, finding)[-bounds.INCOMING_FINDINGS_MAX :]
        self.incoming_total += 1
        self.dirty = True

    def encoded(self, time_ms: int) -> bytes | None:
        """Return the record after the block, or None if it is empty."""
        if not (self.dirty or any(each.payments for each in self.tallies.values())):
            return self.stored
        counters = [
            ring
            for key in sorted(self.tallies)
            for ring in self.tallies[key].after_block(time_ms)
            if ring.buckets or ring.flow <= Flow.RECEIVED
        ]
        record = ControlsRecord(
            1,
            self.customer,
            self.members,
            self.restrictions,
            tuple(sorted(self.limits.items())),
            tuple(counters),
            tuple(sorted(each for each in self.reserved.items() if each[1])),
            self.incoming,
            self.incoming_total,
        )
        return None if record == _EMPTY else CONTROLS_RECORD.encode(record)
