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

from tallystick.common.errors import invariant
from tallystick.network.wire.blocks import U64
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.ids import Height, Link, View

PROPOSE, PREPARE, COMMIT, VIEW_CHANGE, NEW_VIEW = range(5)

VIEWS_PER_GENERATION = 2**40
"""More view changes or elections than any network reaches."""

GENERATION_MAX = 2**13 - 1
"""The last generation whose views a JavaScript number represents exactly."""

Digest = Annotated[bytes, Meta(min_length=32, max_length=32)]


def generation_for_view(view: int) -> int:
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

    __slots__ = ("_epoch", "_min_height", "_min_view", "_prepared", "_sequence", "_slots")

    def __init__(self, epoch: int, record: bytes | None) -> None:
        self._epoch = epoch
        self._sequence = self._min_view = self._min_height = 0
        self._slots: dict[tuple[int, int], Slot] = {}
        self._prepared: Slot | None = None
        if record is None:
            return
        stored_record = GUARD_RECORD.decode(record)
        invariant(
            stored_record.epoch <= epoch,
            "the double-sign guard's record is from a later epoch than the current one",
            kept=stored_record.epoch,
            now=epoch,
        )
        self._sequence = stored_record.sequence
        self._min_view = first_view_in_generation(generation_for_view(stored_record.floor))
        if stored_record.epoch == epoch:
            self._min_view = stored_record.floor
            self._min_height = stored_record.low
            self._prepared = stored_record.prepared
            self._slots = {(slot.kind, slot.height): slot for slot in stored_record.slots}

    @property
    def min_view(self) -> View:
        return View(self._min_view)

    @property
    def generation(self) -> int:
        """The only generation in which the key may sign."""
        return generation_for_view(self._min_view)

    @property
    def has_used_generation(self) -> bool:
        """True if, in this epoch, the validator has signed in its generation or left the
        generation's first view.
        """
        first_view = first_view_in_generation(self.generation)
        return self._min_view > first_view or any(
            slot.view >= first_view for slot in self._slots.values()
        )

    @property
    def is_unused(self) -> bool:
        """True if nothing has been signed in this epoch yet."""
        return not (self._slots or self._min_view or self._min_height or self._prepared)

    @property
    def sequence(self) -> int:
        return self._sequence

    def is_in_generation(self, view: View) -> bool:
        """Return True if `view` belongs to the only generation in which the key may sign."""
        return generation_for_view(view) == self.generation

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

    def may_have_signed(self, kind: int, view: View, height: Height, block_hash: bytes) -> bool:
        """Return True if the signing history shows that this validator may have signed the given
        consensus message.

        That includes every message older than the one on record for its kind and height, every
        message below the height at which the history is deleted, and every message of an earlier
        generation.
        """
        if generation_for_view(view) != self.generation:
            return generation_for_view(view) < self.generation
        if 0 < height < self._min_height:
            return True
        slot = self._slots.get((kind, height))
        if slot is None:
            return False
        return view < slot.view or (view == slot.view and block_hash == slot.link)

    @property
    def has_signed_commit(self) -> bool:
        """True if a COMMIT was signed in this epoch."""
        return any(kind == COMMIT for kind, _ in self._slots)

    def includes_history(self, earlier_record: bytes) -> bool:
        """Return True if the current signing history includes everything in an earlier saved copy.

        False means that the two histories belong to different keys, or that the current one is the
        older.
        """
        earlier_history = GUARD_RECORD.decode(earlier_record)
        if generation_for_view(earlier_history.floor) != self.generation:
            return generation_for_view(earlier_history.floor) < self.generation
        if earlier_history.epoch != self._epoch:
            return earlier_history.epoch < self._epoch
        return (
            earlier_history.floor <= self._min_view
            and earlier_history.low <= self._min_height
            and all(self.may_have_signed(*_unpack_slot(slot)) for slot in earlier_history.slots)
        )

    def may_propose(self, view: View, height: Height, block_hash: Link) -> bool:
        return self._try_record_slot(PROPOSE, view, height, block_hash)

    def may_prepare(
        self, view: View, height: Height, block_hash: Link, parent_hash: Link, committed_hash: Link
    ) -> bool:
        """Record a PREPARE vote and return True, or return False if it is unsafe to sign.

        `committed_hash` is the hash of the last block for which we have a commit certificate.
        """
        last_vote = self._prepared
        if last_vote is not None and last_vote.view == view:
            is_repeat = (last_vote.height, last_vote.link) == (height, block_hash)
            extends_chain = _is_valid_successor(last_vote, height, parent_hash, committed_hash)
            if not (is_repeat or extends_chain):
                return False
        if not self._try_record_slot(PREPARE, view, height, block_hash):
            return False
        self._prepared = Slot(PREPARE, height, view, block_hash)
        return True

    def may_commit(self, view: View, height: Height, block_hash: Link) -> bool:
        return self._try_record_slot(COMMIT, view, height, block_hash)

    def may_change_view(self, view: View, statement: bytes) -> bool:
        """Record a view change and return True, or return False if it is unsafe to sign.

        `statement` is the digest of the certificate in the view change. All view changes for one
        view must carry the same certificate.
        """
        if not self._try_record_slot(VIEW_CHANGE, view, Height(0), statement):
            return False
        self._min_view = max(self._min_view, view)
        return True

    def may_open_view(self, view: View, statement: bytes) -> bool:
        return self._try_record_slot(NEW_VIEW, view, Height(0), statement)

    def has_opened_view(self, view: View) -> bool:
        """Return whether this validator has signed a NEW-VIEW message for its current `view`."""
        return any(key[0] == NEW_VIEW and slot.view >= view for key, slot in self._slots.items())

    def join_view(self, view: View) -> None:
        """Record that this validator has joined `view`, which forbids signing in any earlier
        view. A view of another generation is ignored.
        """
        if self.is_in_generation(view):
            self._min_view = max(self._min_view, view)

    def enter_generation(self, generation: int) -> None:
        """Forbid signing in all generations before `generation`, in this and every later epoch."""
        self._min_view = max(self._min_view, first_view_in_generation(generation))

    def prune_below(self, height: Height) -> None:
        """Forbid signing below the given block height, and delete the signing history below it.

        The last final block, at `height` itself, can still be voted for again.
        """
        if height > self._min_height:
            self._min_height = height
            self._slots = {
                key: slot for key, slot in self._slots.items() if not 0 < key[1] < height
            }

    def encode_next_record(self) -> bytes:
        """Increment the sequence number and return the encoded record to persist."""
        self._sequence += 1
        slots = tuple([self._slots[key] for key in sorted(self._slots)])
        return GUARD_RECORD.encode(
            GuardRecord(
                self._sequence, self._epoch, self._min_view, self._min_height, slots, self._prepared
            )
        )

    def _try_record_slot(self, kind: int, view: View, height: Height, block_hash: bytes) -> bool:
        """Add a consensus message to the signing history. Return False, and add nothing, if it
        conflicts with what this validator signed earlier.
        """
        if view < self._min_view or (height and height < self._min_height):
            return False
        if not self.is_in_generation(view):
            return False
        slot = self._slots.get((kind, height))
        if slot is not None:
            is_equivocation = view == slot.view and block_hash != slot.link
            if view < slot.view or is_equivocation:
                return False
        self._slots[kind, height] = Slot(kind, height, view, block_hash)
        return True


def _unpack_slot(slot: Slot) -> tuple[int, View, Height, bytes]:
    return slot.kind, View(slot.view), Height(slot.height), slot.link


def _is_valid_successor(
    last_vote: Slot, height: Height, parent_hash: Link, committed_hash: Link
) -> bool:
    """Return True if the block may follow the last block that we voted PREPARE for. It must be
    higher, and its parent must be either that block or a committed block.
    """
    return height > last_vote.height and parent_hash in (last_vote.link, committed_hash)
