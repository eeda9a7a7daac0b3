"""`tallystick ledger compare`: finds the block, transaction and key at which two ledgers diverge,
and collects evidence from both.

Each block hash depends on all earlier blocks, so a binary search finds the first divergent height.
Different headers there mean that two blocks were ordered at the same height. The same header with
different results means that execution differed; this release then executes the block itself and
reports which side it matches. The comparison produces an evidence bundle but does not decide which
side is correct.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Protocol

from msgspec import Struct

from tallystick.network.proofs.json_format import to_document
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.errors import InvariantError, OperationalError, Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.pruning_boundary import whole_from
from tallystick.node.core.ledger.speculative_state import Layer
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.core.ports import Store
from tallystick.node.core.sync.block_outlines import body_ids_of, is_whole
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.verify.checked_reads import (
    Damaged,
    final_of,
    read,
    read_block,
    read_horizon,
)
from tallystick.node.maintenance.verify.findings import TABLES, Findings, Progress, silent
from tallystick.node.maintenance.verify.reexecution import DERIVED, Replay, differing
from tallystick.node.storage.memory_store import MemoryStore

STATE_TABLES = (schema.ACCOUNT, schema.RECORD)
"""Tables that must be equal in two ledgers at the same height, regardless of pruning."""

KEYS_MAX = 100
"""Maximum number of differing keys in an evidence bundle. The first is the most useful."""


@dataclass(frozen=True, slots=True)
class ComparedBlock:
    """A block as reported by one of the compared ledgers. `bodies` and `outcomes` are None if
    unavailable.
    """

    header: Header
    result: Result
    certificate: Certificate | None
    body_ids: tuple[bytes, ...]
    bodies: tuple[bytes, ...] | None
    outcomes: tuple[bytes, ...] | None


class ComparedLedger(Protocol):
    """One of the two ledgers being compared. Its methods raise `OperationalError` on read
    errors.
    """

    @property
    def name(self) -> str: ...
    @property
    def height(self) -> int: ...
    @property
    def first(self) -> int:
        """Height of the first available block."""
        ...

    @property
    def store(self) -> Store | None:
        """The ledger's store, or None if only its blocks are accessible."""
        ...

    def link(self, height: int) -> bytes:
        """Return the block hash at `height`, which must be at least `first - 1`."""
        ...

    def block(self, height: int) -> ComparedBlock: ...

    def outcomes(self, bodies: tuple[bytes, ...]) -> tuple[bytes, ...] | None:
        """Look up the execution outcomes of the given transactions, for ledgers that return blocks
        without them. Return None if they are unavailable.
        """
        ...


class StoredLedger:
    """A ledger in a data folder or a backup."""

    def __init__(self, name: str, store: Store) -> None:
        self.name = name
        self.store: Store = store
        try:
            self.height = final_of(read(store, schema.FINAL))[0]
            self.horizon = read_horizon(store)
        except Damaged as damaged:
            raise OperationalError(
                f"{name}: the database record of the last final block {damaged}"
            ) from None
        self.first = 1 if self.horizon is None else self.horizon.first

    def link(self, height: int) -> bytes:
        if self.horizon is not None and height == self.first - 1:
            return self.horizon.link
        try:
            found = read(self.store, schema.at_height(schema.LINK, height))
        except Damaged as damaged:
            raise OperationalError(
                f"{self.name}: cannot read the block hash for height {height}: {damaged}"
            ) from None
        if found is None:
            raise OperationalError(f"{self.name}: the block hash for height {height} is missing")
        return found

    def block(self, height: int) -> ComparedBlock:
        try:
            record = read_block(self.store, height)
        except Damaged as damaged:
            raise OperationalError(f"{self.name}: block {height} {damaged}") from None
        ids = tuple(body_ids_of(record))
        bodies = record.bodies if is_whole(record) else None
        return ComparedBlock(
            record.header, record.result, record.certificate, ids, bodies, record.outcomes
        )

    def outcomes(self, bodies: tuple[bytes, ...]) -> tuple[bytes, ...] | None:
        """Return None. A local ledger's blocks already include their transactions' outcomes, so no
        separate lookup is needed.
        """
        return None


@dataclass(slots=True)
class Difference:
    """The result of comparing two ledgers. `kind` gives the type of difference."""

    kind: str
    """One of "same", "genesis", "order" (different headers), "result" (same order, different
    results) or "rows" (same chain, different rows).
    """
    height: int
    """The first differing block, or the last common block if the chains do not diverge."""
    sentence: str
    fields: tuple[str, ...] = ()
    """Names of the fields of the header or result that differ."""
    transaction: int | None = None
    """Index of the first transaction that differs."""
    keys: list[tuple[bytes, bytes | None, bytes | None]] = field(default_factory=list)
    """(database key, value in A, value in B) for each differing key, in key order."""
    agrees: str = ""
    """The side ("A" or "B") that matches this release's own execution. Empty if neither matches or
    the block could not be executed.
    """
    evidence: dict[str, object] = field(default_factory=dict)

    @property
    def differs(self) -> bool:
        return self.kind != "same"

    def document(self) -> dict[str, object]:
        """Return the evidence bundle as a JSON-serializable dict."""
        keys = [
            {"table": TABLES.get(key[:1], "unknown"), "key": key.hex(), "a": _hex(a), "b": _hex(b)}
            for key, a, b in self.keys
        ]
        return {
            "format": "tallystick-divergence/1",
            "kind": self.kind,
            "height": self.height,
            "sentence": self.sentence,
            "fields": list(self.fields),
            "transaction": self.transaction,
            "keys": keys,
            "own_execution_agrees_with": self.agrees or None,
            **self.evidence,
        }


def compare(
    a: ComparedLedger,
    b: ComparedLedger,
    genesis: Genesis,
    progress: Progress = silent,
    scratch: Callable[[], WritableStore] = MemoryStore,
) -> Difference:
    """Find where ledgers `a` and `b` diverge, without modifying either. `scratch` opens an empty
    database for re-execution.
    """
    common, low = min(a.height, b.height), max(a.first, b.first) - 1
    if common < low:
        raise OperationalError(f"{a.name} and {b.name} have no block in common to compare")
    if a.link(low) != b.link(low):
        if not low:
            return Difference("genesis", 0, "the ledgers belong to different networks")
        return Difference(
            "order",
            low,
            f"the ledgers diverge at or below block {low}, and at least one has pruned those blocks",
        )
    if a.link(common) == b.link(common):
        return _same_chain(a, b, common)
    high = common  # equal at low, different at high
    while high - low > 1:
        middle = (low + high) // 2
        progress("compare", common - (high - low), common)
        if a.link(middle) == b.link(middle):
            low = middle
        else:
            high = middle
    return _difference_at(a, b, high, genesis, progress, scratch)


def _same_chain(a: ComparedLedger, b: ComparedLedger, common: int) -> Difference:
    longer = "" if a.height == b.height else f"; A has {a.height} blocks and B {b.height}"
    if a.store is not None and b.store is not None and a.height == b.height:
        keys = _differing(a.store, b.store, DERIVED if a.first == b.first == 1 else STATE_TABLES)
        if keys:
            what = (
                f"the same chain of {common} blocks, but the stored rows differ, starting at "
                f"{_named(keys[0][0])}"
            )
            return Difference("rows", common, what, keys=keys)
    return Difference("same", common, f"the same chain up to block {common}{longer}")


def _differing(
    a: Store, b: Store, tables: Sequence[bytes] = DERIVED
) -> list[tuple[bytes, bytes | None, bytes | None]]:
    found: list[tuple[bytes, bytes | None, bytes | None]] = []
    for table in tables:
        for each in differing(a, b, table):
            found.append(each)
            if len(found) >= KEYS_MAX:
                return sorted(found, key=lambda row: row[0])
    return sorted(found, key=lambda row: row[0])


def _difference_at(
    a: ComparedLedger,
    b: ComparedLedger,
    height: int,
    genesis: Genesis,
    progress: Progress,
    scratch: Callable[[], WritableStore],
) -> Difference:
    one, other = a.block(height), b.block(height)
    one, other = _with_outcomes(a, one, other), _with_outcomes(b, other, one)
    headers = _fields(one.header, other.header)
    evidence: dict[str, object] = {"a": _shown(a.name, one), "b": _shown(b.name, other)}
    if headers:
        evidence["signed_both"] = _signed_both(one.certificate, other.certificate)
        what = f"block {height} was ordered twice: the headers differ in {', '.join(headers)}"
        at = _first(one.body_ids, other.body_ids)
        return Difference("order", height, what, tuple(headers), at, evidence=evidence)
    results = tuple(_fields(one.result, other.result))
    at = _first(one.outcomes, other.outcomes)
    found = Difference("result", height, "", results, at, evidence=evidence)
    ours = _executed_here(a, b, height, one, other, genesis, progress, scratch)
    if ours is not None:
        _add_execution_result(found, ours, a, b, one, other)
    at_it = a.height == b.height == height
    if at_it and not found.keys and a.store is not None and b.store is not None:
        found.keys = _differing(a.store, b.store)
    found.sentence = _sentence(found)
    return found


def _with_outcomes(
    side: ComparedLedger, shown: ComparedBlock, other: ComparedBlock
) -> ComparedBlock:
    """Add the transaction outcomes to a block if its ledger returned it without them.

    The lookup uses the transactions from the other ledger's copy of the block, and is possible only
    if both copies list the same transactions.
    """
    if shown.outcomes is not None or other.bodies is None or shown.body_ids != other.body_ids:
        return shown
    return replace(shown, outcomes=side.outcomes(other.bodies))


def _executed_here(
    a: ComparedLedger,
    b: ComparedLedger,
    height: int,
    one: ComparedBlock,
    other: ComparedBlock,
    genesis: Genesis,
    progress: Progress,
    scratch: Callable[[], WritableStore],
) -> Layer | None:
    """Re-execute the block with this release. Return None if neither side has all blocks up to
    it.
    """
    source = next((each for each in (a.store, b.store) if each and whole_from(each) == 1), None)
    bodies = one.bodies if one.bodies is not None else other.bodies
    if source is None or bodies is None:
        return None
    made = scratch()
    try:
        ledger = Replay(source, genesis, made, Findings()).run(height - 1, progress)
        if ledger.height != height - 1:
            return None
        check = BodyChecker(genesis).check
        checked = [body for raw in bodies if isinstance(body := check(raw), CheckedBody)]
        header = one.header
        return ledger.execute(ledger.link, header.time_ms, NodeId(header.proposer), checked)
    except (InvariantError, Refused):
        return None
    finally:
        made.close()


def _add_execution_result(
    found: Difference,
    ours: Layer,
    a: ComparedLedger,
    b: ComparedLedger,
    one: ComparedBlock,
    other: ComparedBlock,
) -> None:
    """Record which of the two compared ledgers agrees with this process's re-execution of the
    block, and which state keys differ between them.
    """
    found.agrees = "A" if ours.result == one.result else "B" if ours.result == other.result else ""
    if found.transaction is None:
        mine = tuple(ours.changes.outcomes)
        firsts = [_first(mine, side.outcomes) for side in (one, other)]
        found.transaction = min((at for at in firsts if at is not None), default=None)
    for key in sorted(ours.rows):
        left, right = _row_at(a, key, found.height), _row_at(b, key, found.height)
        if left != right and None not in (left, right):
            found.keys.append((key, left, right))
    found.evidence["own"] = {
        "result": to_document(ours.result),
        "outcomes": [each.hex() for each in ours.changes.outcomes],
    }


def _row_at(side: ComparedLedger, key: bytes, height: int) -> bytes | None:
    """Read a row from one of the compared ledgers. Return None unless that ledger is exactly at
    `height` and its database is accessible.
    """
    return side.store.get(key) if side.store is not None and side.height == height else None


def _sentence(found: Difference) -> str:
    parts = [f"block {found.height}: same order, different results ({', '.join(found.fields)})"]
    if found.transaction is not None:
        parts.append(f"transaction {found.transaction} is the first with a different outcome")
    if found.keys:
        parts.append(f"{_named(found.keys[0][0])} is the first key that differs")
    parts.append(
        f"this release's own execution agrees with {found.agrees}"
        if found.agrees
        else "this release's own execution agrees with neither side or was not possible"
    )
    return "; ".join(parts)


# Helpers


def _fields(one: Struct, other: Struct) -> list[str]:
    return [name for name in one.__struct_fields__ if getattr(one, name) != getattr(other, name)]


def _first(one: Sequence[bytes] | None, other: Sequence[bytes] | None) -> int | None:
    """Return the first index at which two lists differ or one ends early. Return None if they are
    equal or either is None.
    """
    if one is None or other is None:
        return None
    for index, (left, right) in enumerate(zip(one, other, strict=False)):
        if left != right:
            return index
    return min(len(one), len(other)) if len(one) != len(other) else None


def _signed_both(one: Certificate | None, other: Certificate | None) -> list[int]:
    """Return the validators that signed both certificates. If both certificates are valid, these
    validators equivocated.
    """
    if one is None or other is None:
        return []
    return sorted({vote.signer for vote in one.votes} & {vote.signer for vote in other.votes})


def _shown(name: str, seen: ComparedBlock) -> dict[str, object]:
    return {
        "name": name,
        "header": to_document(seen.header),
        "result": to_document(seen.result),
        "certificate": None if seen.certificate is None else to_document(seen.certificate),
        "transactions": None if seen.bodies is None else [raw.hex() for raw in seen.bodies],
        "outcomes": None
        if seen.outcomes is None
        else [_outcome(encoded) for encoded in seen.outcomes],
    }


def _outcome(encoded: bytes) -> dict[str, object]:
    try:
        return {"bytes": encoded.hex(), "read": to_document(OUTCOME.decode(encoded))}
    except Refused as refused:
        return {"bytes": encoded.hex(), "read": None, "fault": refused.detail}


def _named(key: bytes) -> str:
    return f"{TABLES.get(key[:1], 'unknown')} {key[1:].hex()}"


def _hex(value: bytes | None) -> str | None:
    return None if value is None else value.hex()
