"""Limits specific to the books service's API, each with its unit and reason. Each is tested at and
above its value.
"""

CONNECTIONS_MAX = 2_048
"""Maximum open connections per server: enough for 1,000 streams and as many other clients."""

STREAMS_MAX = 1_536
"""Maximum open streams per server. Leaves a quarter of the connections for ordinary requests."""

STREAMS_PER_PRINCIPAL_MAX = 1_024
"""Maximum open streams per principal. A bank can open one for each of 1,000 customers."""

STREAM_UNSENT_BYTES = 64 * 1024
"""Unsent bytes buffered for a slow subscriber, once in the process and once in the kernel. The
subscriber later catches up from the database.

Including TLS and HTTP buffers, 1,000 stalled subscribers used 310 MB in the process and 65 MB in
the kernel; 1,000 idle subscribers used 55 MB.
"""

STREAM_STALLED_S = 900.0
"""Seconds after which a subscriber that reads nothing is disconnected. It can resume from its last
position.
"""

STREAM_QUIET_S = 15.0
"""Seconds between heartbeats on an idle stream. Load balancers close connections that are idle for
a minute.
"""

PAGES_SHARED_MAX = 64
"""Pages of events cached for subscribers at the same position. Each is at most 100 kB."""

EXPORTS_MAX = 16
"""Maximum concurrent exports. Each reads the database as fast as its client downloads."""

EXPORTS_PER_PRINCIPAL_MAX = 4
"""Maximum concurrent exports per principal."""

PROVEN_STATEMENTS_MAX = 3
"""Maximum statements with proofs generated concurrently, one per principal. The largest needs 40
MB.
"""

EVENTS_WITH_RECEIPTS = 50
"""Events per page when each includes its receipt of about 4 kB."""
READY_LAG_MS = 10_000
"""Maximum age of the latest indexed block for `/readyz`."""
