"""Reads the certified state's records other than accounts, and decides which stay in memory.

A record that does not exist never costs a database read, because the state map, which is in memory,
lists every key. Payments look up absent controls and pending records so often that a filter
precedes the map. Both are rebuilt from the database at startup, so they are correct after a
restore, join or repair.
"""

from collections.abc import Callable, Iterable, Mapping
from hashlib import sha256
from typing import Final

from tallystick.common.bounded_cache import BoundedCache
from tallystick.contracts.aml.measures import MEASURES
from tallystick.contracts.blocked_amounts import BLOCKABLE
from tallystick.contracts.customers import LATE_LINK
from tallystick.contracts.hold_terms import AWAITED_RESULT, HOLD_TERMS
from tallystick.contracts.second_approvals import OPEN_APPROVALS
from tallystick.contracts.validator_keys import CLAIMED_KEY, RETIRED_TLS_KEY, RETIRED_VOTE_KEY
from tallystick.network.proofs.control_records import (
    BANK_LIMITS,
    BLOCKED_AMOUNT,
    BLOCKED_TOTALS,
    CONTROLS,
    CUSTOMER,
    NETWORK_LIMITS,
    decode_limit_sets,
)
from tallystick.network.proofs.governance_records import FORMER_KEYS
from tallystick.network.proofs.hold_records import ATTESTED, WAITING
from tallystick.network.proofs.pending_records import (
    APPROVAL,
    APPROVAL_SEEDS,
    DEAL,
    DUE,
    PAUSE,
    PENDING,
)
from tallystick.network.proofs.state_map import StateMap
from tallystick.network.proofs.state_records import (
    KEY_ORIGIN,
    LIMIT_SIGNERS_KEY,
    SIGNING_LIMITS_KEY,
    TIER_KEY,
)
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.key_filter import KeyFilter

RECENT_BYTES_MAX: Final = 32 * 1024 * 1024
"""Memory for recently written controls records: about 100,000 small ones."""
RECORD_BYTES_MAX: Final = 2_048
"""Size of the largest controls record that is cached."""
ENTRY_BYTES: Final = 200
"""Memory that a cached record takes in addition to its value."""

ATTESTATIONS_CACHED_MAX: Final = 8_192
"""Number of the latest attestations that are cached, in about 3 MB. A payment reads its attestation
a few blocks later, once for each limit row that needs it.
"""

LOOKUPS_CACHED_MAX: Final = 256
"""Maximum number of remembered lookups of other records. Every block repeats about a dozen, most of
them for records that do not exist.
"""

_FILTERED_PREFIXES: Final = CONTROLS, PENDING, AWAITED_RESULT
_COUNTED_PREFIXES: Final = CONTROLS, CUSTOMER, SIGNING_LIMITS_KEY, BLOCKABLE, BLOCKED_TOTALS
"""Key prefixes of records that payments rewrite, of which the most recent are cached."""
_PER_ITEM: Final = (
    WAITING,
    ATTESTED,
    PENDING,
    APPROVAL,
    APPROVAL_SEEDS,
    PAUSE,
    DEAL,
    FORMER_KEYS,
    AWAITED_RESULT,
    CLAIMED_KEY,
    HOLD_TERMS,
    KEY_ORIGIN,
    LATE_LINK,
    OPEN_APPROVALS,
)
_UNCACHED_PREFIXES: Final = (
    *_PER_ITEM,
    BLOCKED_AMOUNT,
    DUE,
    TIER_KEY,
    LIMIT_SIGNERS_KEY,
    RETIRED_TLS_KEY,
    RETIRED_VOTE_KEY,
)
"""Key prefixes of records that are not cached, because they can be numerous and each is read only a
few times.
"""
_UNSHARED_PREFIXES: Final = *_COUNTED_PREFIXES, *_PER_ITEM
"""Key prefixes of records that belong to one account or payment."""
_WITH_LIMIT_ROWS: Final = CONTROLS, NETWORK_LIMITS, BANK_LIMITS


class Records:
    """Cached read access to the certified state records of one ledger."""

    __slots__ = (
        "_attestations",
        "_filter",
        "_get_row",
        "_lookups",
        "_map",
        "_recent",
        "_recent_bytes",
        "cached",
        "may_need_assessments",
    )

    def __init__(self, get_row: Callable[[bytes], bytes | None], state_map: StateMap) -> None:
        """Create an empty cache. `get_row` reads a certified database row, durable or not."""
        self._get_row = get_row
        self._map = state_map
        self.cached: dict[bytes, bytes] = {}
        """The records written since startup, of the kinds whose number is bounded."""
        self._recent: dict[bytes, bytes] = {}
        """Recently written controls records, oldest first."""
        self._recent_bytes = 0
        self._attestations = BoundedCache[bytes, bytes](limit=ATTESTATIONS_CACHED_MAX)
        self._lookups: dict[bytes, bytes | None] = {}
        """Results of recent lookups that no block has changed since. None means no record."""
        self._filter = KeyFilter()
        """The keys of all records under `_FILTERED_PREFIXES`."""
        self.may_need_assessments = False
        """Whether any limit row has needed an attestation since startup."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value stored under `key`, or None if there is none."""
        value = self._recent.get(key) or self.cached.get(key) or self._attestations.get(key)
        if value is not None:
            return value
        if key.startswith(_FILTERED_PREFIXES) and not self._filter.may_contain(key):
            return None
        if key in self._lookups:
            return self._lookups[key]
        if self._map.contains(sha256(key).digest()):
            value = self._get_row(schema.RECORD + key)
        if not key.startswith(_UNSHARED_PREFIXES):
            if len(self._lookups) >= LOOKUPS_CACHED_MAX:
                self._lookups.clear()
            self._lookups[key] = value
        return value

    def index_loaded_record(self, key: bytes, value: bytes) -> None:
        """Index a record that was found in the database at startup."""
        if key.startswith(_FILTERED_PREFIXES):
            self._filter.add(key)
        self.detect_attested_limits(((key, value),))

    def update(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Apply a final block's changes to the caches. None means that a record was deleted."""
        recent_records = self._recent
        for key, value in changes.items():
            self._lookups.pop(key, None)
            if (old_value := recent_records.pop(key, None)) is not None:
                self._recent_bytes -= ENTRY_BYTES + len(old_value)
            elif key.startswith(_FILTERED_PREFIXES):
                self._filter.add(key)
            if key.startswith(_COUNTED_PREFIXES):
                if value is not None and len(value) <= RECORD_BYTES_MAX:
                    recent_records[key] = value
                    self._recent_bytes += ENTRY_BYTES + len(value)
            elif value is None:
                self.cached.pop(key, None)
                self._attestations.pop(key, None)
            elif key.startswith(ATTESTED):
                self._attestations.put(key, value)
            elif not key.startswith(_UNCACHED_PREFIXES):
                self.cached[key] = value
        if self._recent_bytes > RECENT_BYTES_MAX:
            # Evict the oldest records until an eighth of the cache is free.
            for key in list(recent_records):
                self._recent_bytes -= ENTRY_BYTES + len(recent_records.pop(key))
                if self._recent_bytes <= RECENT_BYTES_MAX * 7 // 8:
                    break

    def detect_attested_limits(self, records: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Set `may_need_assessments` if one of the records has a row with an attested measure."""
        self.may_need_assessments = self.may_need_assessments or any(
            MEASURES[row.measure].attested
            for key, value in records
            if value is not None and key.startswith(_WITH_LIMIT_ROWS)
            for limit_set in decode_limit_sets(key, value)
            for row in limit_set.rows
            if row.measure in MEASURES
        )
