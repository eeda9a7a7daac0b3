"""Tables of sanctions screening: lists, hits, and the names in ISO 20022 payments.

Screened names, and the list entries that they match, are encrypted under their data subjects' keys.
"""

from typing import Final

from sqlalchemy import Boolean, Column, Index, LargeBinary, String, Table

from tallystick.services.books.database.store.tables import STORE_METADATA
from tallystick.services.books.database.tables import Number

LIST_NAME_MAX: Final = 40

LISTS: Final = Table(
    "screening_lists",
    STORE_METADATA,
    Column("bank", Number, primary_key=True, autoincrement=False),
    Column("name", String(LIST_NAME_MAX), primary_key=True),
    Column("version", Number, primary_key=True, autoincrement=False),
    Column("digest", LargeBinary, nullable=False),
    Column("entries", Number, nullable=False),
    Column("names", Number, nullable=False),
    Column("published", String(10), nullable=False),
    Column("imported_ms", Number, nullable=False),
    Column("checked_ms", Number, nullable=False),
    Column("ended_ms", Number),
    Column("content", LargeBinary),
)
"""Every version of each bank's lists.

`checked_ms` is the latest import that had this content, or 0 after a restore. Only the version in
force has `content` and no `ended_ms`.
"""

HITS: Final = Table(
    "screening_hits",
    STORE_METADATA,
    Column("id", LargeBinary, primary_key=True),
    Column("bank", Number, nullable=False),
    Column("person", LargeBinary, nullable=False),
    Column("account", LargeBinary),
    Column("state", String(16), nullable=False),
    Column("found_ms", Number, nullable=False),
    Column("decided_ms", Number),
    Column("sealed", LargeBinary, nullable=False),
    Column("freeze_state", String(16)),
    Column("first_approver", String(160)),
)
"""A party's matches that are reviewed together. The case history records who decided, and why.

`account` is the party's own ledger account, if it has one. `freeze_state` is a
`hits.FreezeState`. `first_approver` is the pseudonym of an officer who wants to clear the hit.
"""
Index("screening_hits_person", HITS.c.person)
Index("screening_hits_account", HITS.c.bank, HITS.c.account)

BLOCKED: Final = Table(
    "screening_blocked",
    STORE_METADATA,
    Column("hit", LargeBinary, primary_key=True),
    Column("digest", LargeBinary, primary_key=True),
    Column("payer", LargeBinary, nullable=False),
    Column("payment", LargeBinary, nullable=False),
    Column("asset", String(12), nullable=False),
    Column("amount_minor", Number, nullable=False),
    Column("attested_ms", Number, nullable=False),
)
"""The payments in which the fraud service found a hit. `payment` is the payment's id."""
Index("screening_blocked_digest", BLOCKED.c.digest)

REQUESTS: Final = Table(
    "screening_requests",
    STORE_METADATA,
    Column("key", LargeBinary, primary_key=True),
    Column("bank", Number, nullable=False),
    Column("account", LargeBinary, nullable=False),
    Column("position", Number),
    Column("people", LargeBinary, nullable=False),
    Column("sealed", LargeBinary, nullable=False),
    Column("is_screened", Boolean, nullable=False),
    Column("until_ms", Number, nullable=False),
)
"""The parties that an ISO 20022 payment names, passed from the gateway to the fraud service.

`account` is the bank's own side of the payment. Only an incoming payment has a `position`. A row is
deleted once it is screened and `until_ms` has passed.
"""
Index("screening_requests_due", REQUESTS.c.is_screened, REQUESTS.c.until_ms)

PROGRESS: Final = Table(
    "screening_progress",
    STORE_METADATA,
    Column("bank", Number, primary_key=True, autoincrement=False),
    Column("reported_ms", Number, nullable=False),
    Column("lists", LargeBinary, nullable=False),
    Column("screened", Number, nullable=False),
    Column("completed_ms", Number),
)
"""The fraud service's latest report on each bank's directory.

`lists` is the digest of the lists that it uses. `screened` counts the entries of the current pass,
and `completed_ms` is the end of the latest complete pass with these lists.
"""

SETTINGS: Final = Table(
    "screening_settings",
    STORE_METADATA,
    Column("bank", Number, primary_key=True, autoincrement=False),
    Column("dual_clearing", Boolean, nullable=False),
)
"""Each bank's settings. With `dual_clearing`, two officers must clear a hit."""
