"""The double-sign guard, which keeps a history of a validator's signatures and prevents it from
signing conflicting consensus messages.

Ethereum validators keep a similar record (EIP-3076), and CometBFT's ADR-056 lists the attacks that
it prevents. The rules are:

- For each statement kind and height, a later signature must be for a later view, or for the same
  block in the same view.
- Nothing is signed in a view below the highest view that this validator has joined or requested.
- Within a view, each PREPARE must be for a child of the previously prepared block or of a committed
  block.
- Nothing is signed outside the guard's generation, a range of 2**40 views. Only disaster recovery
  (`node.maintenance.disaster`) raises the generation, and it carries over into later epochs.

The engine decides whether signing is useful. `node.storage.guard_file` stores the record.
"""

from typing import Annotated

from msgspec import Meta, Struct

from tallystick.network.wire.blocks import U64
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import invariant
from tallystick.network.wire.ids import Height, Link, View

PROPOSE, PREPARE, COMMIT, VIEW_CHANGE, NEW_VIEW = range(5)

VIEWS_PER_GENERATION = 2**40
"""More view changes or elections than any network reaches."""

GENERATION_MAX = 2**13 - 1
"""The last generation whose views a JavaScript number represents exactly."""

Digest = Annotated[bytes, Meta(min_length=32, max_length=32)]


def generation_of(view: int) -> int:
    """Return the generation that contains a PBFT view or Raft term."""
    return view // VIEWS_PER_GENERATION


def first_view_in_generation(generation: int) -> View:
    """Return the lowest PBFT view or Raft term of a generation."""
    return View(generation * VIEWS_PER_GENERATION)


class Slot(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An entry in the signing history: the latest consensus message of one kind, such as a PREPARE
    vote, that this validator signed at one block height.
    """

    kind: Annotated[int, Meta(ge=0, le=4)]
    height: U64
    """0 for view changes and new views, which have no height."""
    view: U64
    link: Digest


class GuardRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The persistent state of the double-sign guard, stored both in the database and in a file next
    to the vote key.
    """

    sequence: U64
    """Increases with every write. If the file next to the key has a higher number than the
    database, the database was rolled back.
    """
    epoch: U64
    floor: U64
    """The lowest view in which signing is allowed."""
    low: U64
    """The lowest height at which signing is allowed. Slots below it are deleted."""
    slots: tuple[Slot, ...]
    prepared: Slot | None
    """The most recent signed PREPARE."""


GUARD_RECORD = Codec(GuardRecord, bytes_max=64 * 1024)


class DoubleSignGuard:
    """The double-sign guard, consulted before every signature. Each `may_…` method returns True if
    the key may sign, and records the statement.
    """

    __slots__ = ("_epoch", "_floor", "_low", "_prepared", "_sequence", "_slots")

    def __init__(self, epoch: int, record: bytes | None) -> None:
        self._epoch = epoch
        self._sequence = self._floor = self._low = 0
        self._slots: dict[tuple[int, int], Slot] = {}
        self._prepared: Slot | None = None
        if record is None:
            return
        stored = GUARD_RECORD.decode(record)
        invariant(
            stored.epoch <= epoch,
            "the double-sign guard's record is from a later epoch than the current one",
            kept=stored.epoch,
            now=epoch,
        )
        self._sequence = stored.sequence
        self._floor = first_view_in_generation(generation_of(stored.floor))
        if stored.epoch == epoch:
            self._floor, self._low, self._prepared = stored.floor, stored.low, stored.prepared
            self._slots = {(slot.kind, slot.height): slot for slot in stored.slots}

    @property
    def floor(self) -> View:
        return View(self._floor)

    @property
    def generation(self) -> int:
        """The only generation in which the key may sign."""
        return generation_of(self._floor)

    @property
    def has_used_generation(self) -> bool:
        """True if, in this epoch, the validator has signed in its generation or left the
        generation's first view.
        """
        first_view = first_view_in_generation(self.generation)
        return self._floor > first_view or any(
            slot.view >= first_view for slot in self._slots.values()
        )

    @property
    def is_unused(self) -> bool:
        """True if nothing has been signed in this epoch yet."""
        return not (self._slots or self._floor or self._low or self._prepared)

    @property
    def sequence(self) -> int:
        return self._sequence

    def get_last_prepared(self, view: View) -> tuple[Height, Link] | None:
        """Return the height and hash of the last block that we voted PREPARE for in `view`, or
        None.
        """
        last = self._prepared
        return (
            (Height(last.height), Link(last.link))
            if last is not None and last.view == view
            else None
        )

    def count_views_between(self, earlier: View, later: View) -> int:
        """Return the number of view changes between two views, without the jump of a recovery."""
        return later - max(earlier, first_view_in_generation(self.generation))

    def has_prepared_since(self, view: View) -> bool:
        """Return True if a PREPARE was signed in this view or a later one."""
        return self._prepared is not None and self._prepared.view >= view

    def may_have_signed(self, kind: int, view: View, height: Height, link: bytes) -> bool:
        """Return True if the signing history shows that this validator may have signed the given
        consensus message.

        That includes every message older than the one on record for its kind and height, every
        message below the height at which the history is deleted, and every message of an earlier
        generation.
        """
        if generation_of(view) != self.generation:
            return generation_of(view) < self.generation
        if 0 < height < self._low:
            return True
        existing = self._slots.get((kind, height))
        return existing is not None and (
            view < existing.view or (view == existing.view and link == existing.link)
        )

    @property
    def has_committed(self) -> bool:
        """True if a COMMIT was signed in this epoch."""
        return any(kind == COMMIT for kind, _ in self._slots)

    def includes_history(self, earlier_record: bytes) -> bool:
        """Return True if the current signing history includes everything in an earlier saved copy.

        False means that the two histories belong to different keys, or that the current one is the
        older.
        """
        stored = GUARD_RECORD.decode(earlier_record)
        if generation_of(stored.floor) != self.generation:
            return generation_of(stored.floor) < self.generation
        if stored.epoch != self._epoch:
            return stored.epoch < self._epoch
        return (
            stored.floor <= self._floor
            and stored.low <= self._low
            and all(self.may_have_signed(*_unpack_slot(slot)) for slot in stored.slots)
        )

    def may_propose(self, view: View, height: Height, link: Link) -> bool:
        return self._try_record_slot(PROPOSE, view, height, link)

    def may_prepare(
        self, view: View, height: Height, link: Link, parent_link: Link, committed_link: Link
    ) -> bool:
        """Record a PREPARE vote and return True, or return False if it is unsafe to sign.

        `committed_link` is the hash of the last block for which we have a commit certificate.
        """
        last = self._prepared
        is_next_in_view = (
            last is not None and last.view == view and (last.height, last.link) != (height, link)
        )
        if (
            is_next_in_view
            and last is not None
            and not _is_valid_successor(last, height, parent_link, committed_link)
        ):
            return False
        if not self._try_record_slot(PREPARE, view, height, link):
            return False
        self._prepared = Slot(PREPARE, height, view, link)
        return True

    def may_commit(self, view: View, height: Height, link: Link) -> bool:
        return self._try_record_slot(COMMIT, view, height, link)

    def may_change_view(self, view: View, statement: bytes) -> bool:
        """Record a view change and return True, or return False if it is unsafe to sign.

        `statement` is the digest of the certificate in the view change. All view changes for one
        view must carry the same certificate.
        """
        if not self._try_record_slot(VIEW_CHANGE, view, Height(0), statement):
            return False
        self._floor = max(self._floor, view)
        return True

    def may_open_view(self, view: View, statement: bytes) -> bool:
        return self._try_record_slot(NEW_VIEW, view, Height(0), statement)

    def join_view(self, view: View) -> None:
        """Record that this validator has joined `view`, which forbids signing in any earlier
        view. A view of another generation is ignored.
        """
        if generation_of(view) == self.generation:
            self._floor = max(self._floor, view)

    def enter_generation(self, generation: int) -> None:
        """Forbid signing in all generations before `generation`, in this and every later epoch."""
        self._floor = max(self._floor, first_view_in_generation(generation))

    def prune_below(self, height: Height) -> None:
        """Forbid signing below the given block height, and delete the signing history below it.

        The last final block, at `height` itself, can still be voted for again.
        """
        if height > self._low:
            self._low = height
            self._slots = {
                key: slot for key, slot in self._slots.items() if not 0 < key[1] < height
            }

    def record(self) -> bytes:
        """Increment the sequence number and return the encoded record to persist."""
        self._sequence += 1
        slots = tuple([self._slots[key] for key in sorted(self._slots)])
        return GUARD_RECORD.encode(
            GuardRecord(self._sequence, self._epoch, self._floor, self._low, slots, self._prepared)
        )

    def _try_record_slot(self, kind: int, view: View, height: Height, link: bytes) -> bool:
        """Add a consensus message to the signing history. Return False, and add nothing, if it
        conflicts with what this validator signed earlier.
        """
        if view < self._floor or (height and height < self._low):
            return False
        if generation_of(view) != self.generation:
            return False
        existing = self._slots.get((kind, height))
        if existing is not None and (
            view < existing.view or (view == existing.view and link != existing.link)
        ):
            return False
        self._slots[kind, height] = Slot(kind, height, view, link)
        return True


def _unpack_slot(slot: Slot) -> tuple[int, View, Height, bytes]:
    return slot.kind, View(slot.view), Height(slot.height), slot.link


def _is_valid_successor(
    last: Slot, height: Height, parent_link: Link, committed_link: Link
) -> bool:
    """Return True if the block may follow the last block that we voted PREPARE for. It must be
    higher, and its parent must be either that block or a committed block.
    """
    return height > last.height and parent_link in (last.link, committed_link)
