"""Result types for ledger verification: depths, findings, progress callbacks and exit codes.

The checks themselves are in the other modules of this package.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

from tallystick.node.core.ledger import schema

FINDINGS_MAX: Final = 1_000
"""Maximum number of findings kept, at about 300 bytes each. A badly damaged disk can produce
millions, and the first ones are sufficient.
"""

EXIT_OK: Final = 0
EXIT_DAMAGED: Final = 3
"""Exit code for a damaged or missing record. Fix it with `tallystick ledger repair`."""
EXIT_DIVERGED: Final = 4
"""Exit code when re-executing certified blocks gives a different result. This is not disk damage;
investigate with `tallystick ledger compare`.
"""

TABLES: Final = {
    schema.FINAL[:1]: "meta",
    schema.ACCOUNT: "accounts",
    schema.RECORD: "records",
    schema.TAKEN: "taken",
    schema.REJECTED: "refused",
    schema.ENDED: "ended",
    schema.CARRIED: "carried",
    schema.CONSUMED: "windows",
    schema.BLOCK: "blocks",
    schema.LINK: "links",
    schema.EPOCH: "epochs",
    schema.PENDING: "pending",
    schema.BATCH: "batches",
    schema.EVIDENCE: "evidence",
    schema.CHECKPOINT: "checkpoints",
}
"""Table names for reports, by key prefix."""


class Depth(IntEnum):
    """How thoroughly a ledger is verified. Each depth includes all lower ones."""

    RECORDS = 1
    """Checks that every row decodes, keys are well-formed and no height is missing."""
    HEADERS = 2
    """Also checks the headers, hashes, history roots and certificates of all final blocks."""
    MERKLE = 3
    """Also checks transactions, outcomes and state against their certified roots, as well as used
    ids, rejected transactions and expiry windows.
    """
    EXECUTE = 4
    """Also re-executes every block from genesis and compares the result at each height."""


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem that verification found in a stored record."""

    depth: Depth
    table: str
    key: bytes
    """The full database key, or empty if the finding applies to the whole table."""
    height: int | None
    message: str
    diverged: bool = False
    """True if re-executing this certified block gives a different result."""

    def describe(self) -> str:
        key_suffix = f" {self.key.hex()}" if self.key else ""
        height_suffix = f" (height {self.height})" if self.height is not None else ""
        return f"{self.table}{key_suffix}{height_suffix}: {self.message}"

    def to_document(self) -> dict[str, object]:
        """Return the finding as a JSON-serializable dict."""
        return {
            "level": self.depth.name.lower(),
            "table": self.table,
            "key": self.key.hex(),
            "height": self.height,
            "what": self.message,
        }


Progress = Callable[[str, int, int], None]
"""Progress callback that receives (stage, items done, total items or 0 if unknown)."""


def ignore_progress(what: str, done: int, total: int) -> None:
    """Ignore a progress update. This is the default progress callback."""


@dataclass(slots=True)
class Findings:
    """Collects findings, up to `FINDINGS_MAX`."""

    items: list[Finding] = field(default_factory=list)
    omitted_count: int = 0

    def add(
        self,
        depth: Depth,
        key: bytes,
        message: str,
        height: int | None = None,
        *,
        table: str = "",
        diverged: bool = False,
    ) -> None:
        """Add a finding for the database key `key`. The table name is derived from the key prefix
        unless `table` is given.
        """
        if len(self.items) >= FINDINGS_MAX:
            self.omitted_count += 1
            return
        table_name = table or TABLES.get(key[:1], "unknown")
        self.items.append(Finding(depth, table_name, key, height, message, diverged))

    def __len__(self) -> int:
        return len(self.items)


@dataclass(frozen=True, slots=True)
class Report:
    """The result of `verify`."""

    depth: Depth
    height: int
    link: bytes
    state_root: bytes
    rows: int
    blocks: int
    """Number of blocks read, which is 0 at depth `RECORDS`."""
    transactions: int
    findings: tuple[Finding, ...]
    omitted_count: int
    whole_from: int = 1
    """Height from which blocks include their transactions. Greater than 1 if the ledger was pruned
    or joined from a snapshot.
    """

    @property
    def exit_code(self) -> int:
        if any(finding.diverged for finding in self.findings):
            return EXIT_DIVERGED
        return EXIT_DAMAGED if self.findings else EXIT_OK
