"""Every bound of the books' interface that is not the nodes' own: name, unit, value, reason. A test stands at and over each."""

CONNECTIONS_MAX = 2_048
"""Open connections of one server: 1,000 streams, and as many clients that ask."""

STREAMS_MAX = 1_536
"""Open streams of one server, so that a quarter of its connections is left to who asks."""

STREAMS_PER_PRINCIPAL_MAX = 1_024
"""Of these, one principal's share: a bank may open one for each of a thousand customers."""

STREAM_UNSENT_BYTES = 64 * 1024
"""What waits for one subscriber who does not read, in the process and again in the kernel; then he goes on from the database. With what TLS and
HTTP hold besides, 1,000 of them took 310 MB of the process and 65 MB of the kernel, and 1,000 who wait for news 55 MB."""

STREAM_STALLED_S = 900.0
"""Seconds after which a subscriber who reads nothing at all loses his connection: he resumes where he was."""

STREAM_QUIET_S = 15.0
"""Seconds between two signs of life on a quiet stream: balancers cut one that is silent for a minute."""

PAGES_SHARED_MAX = 64
"""Pages of events kept for other subscribers who stand at the same place: 100 kB each at most."""

EXPORTS_MAX = 16
"""Statements that are being sent at once: each reads the database as fast as its client takes them."""

EXPORTS_PER_PRINCIPAL_MAX = 4
"""Of these, one principal's share."""

PROVEN_STATEMENTS_MAX = 3
"""Statements with proofs that are being made at once, one of each principal: the longest takes 40 MB."""

EVENTS_WITH_RECEIPTS = 50
"""Events read at once when each brings its receipt of about 4 kB."""
