"""Every bound of the HTTP API, with unit, value and reason. Each has a test at it and over it."""

BODY_BYTES_MAX = 4 * 1024 * 1024
"""One request body: 2,000 usual transactions are 0.6 MB binary and 1.2 MB as JSON."""

READING_BYTES_MAX = 64 * 1024 * 1024
"""Request bodies of all clients in memory at once, each counted from its first byte until its answer is made."""

READING_BYTES_PER_PRINCIPAL_MAX = 16 * 1024 * 1024
"""One principal's share of these: four of the largest. A thousand bodies that arrive slowly would be 4 GB."""

ANSWER_READ_S = 60.0
"""Seconds in which a client must have read an answer, or one piece of a backup: enough for 16 MB at 2.2 Mbit/s."""

ANSWERING_BYTES_MAX = 256 * 1024 * 1024
"""Answers, of all clients together, that have not been read yet."""

ANSWERING_BYTES_PER_PRINCIPAL_MAX = 64 * 1024 * 1024
"""One principal's share of these: a thousand connections that read nothing would be some gigabytes."""

REQUEST_TRANSACTIONS_MAX = 2_048
"""Transactions of one request: a block's worth. More would let one client fill a block's queue in one call."""

REQUEST_IDS_MAX = 2_048
"""Ids that one question may name: a look at each takes some microseconds."""

TIMEOUT_MS_MAX = 60_000
"""Longest wait of one submission: beyond it a client asks again by (account, id)."""

TIMEOUT_MS_DEFAULT = 10_000
"""Wait of a submission that names none: finality takes milliseconds, a view change takes seconds."""

BODY_READ_S = 10.0
"""Seconds in which a request body must have arrived: 4 MB at 3.4 Mbit/s."""

IDLE_CONNECTION_S = 75.0
"""Seconds after which a connection without a complete request head is closed. Ends trickled headers too."""

TLS_HANDSHAKE_S = 5.0
"""Seconds for a TLS handshake: three round trips of the slowest bank line fit."""

CONNECTIONS_MAX = 1_024
"""Open client connections of one node, about 60 kB each under TLS. When all are taken, an idle one is closed for a
new client (`server.http.connection`)."""

REQUESTS_PER_PRINCIPAL_MAX = CONNECTIONS_MAX // 2
"""Requests that one principal may have under way at once. Further connections of that principal are then idle, so
they can be closed for others."""

WAITING_MAX = 1_024
"""Submissions of all principals that wait for an answer at once; each holds its bodies in memory."""

WAITING_PER_PRINCIPAL_MAX = 256
"""One principal's share of these, so that one bank cannot occupy all."""

REFUSED_S = 0.1
"""Seconds that a request waits for its refusal when its quota is spent: ten refusals a second for each connection."""

LOOKS_PER_S_MAX = 1_000
"""Transactions per second that are looked up on the ledger for one principal because there was no room to take them:
5 µs each. Under a flood the loop has more important work, and clients send again what was not looked up."""

HEADER_BYTES_MAX = 8_190
"""One header line; the largest is the Authorization header."""

TOKEN_BYTES_MAX = 8_000
"""One bearer token: ours are about 400 bytes, an identity server's with its lists of roles some thousand. The header line holds it."""

TOKEN_CACHE_MAX = 4_096
"""Verified tokens remembered until they expire: a check costs about 120 µs, a look-up 0.2 µs."""

ACCOUNTS_PER_PRINCIPAL_MAX = 100
"""Accounts that one token or certificate may be bound to: 5,700 bytes of a token. A client with more is a bank, and
gets another scope."""

RSA_BITS_MIN = 2_048
"""Shortest RSA key of an issuer: shorter ones can be broken by an attacker with enough money (NIST SP 800-131A)."""

RSA_BITS_MAX = 8_192
"""Beyond it, one check of a bad signature would cost a millisecond."""

JWKS_KEYS_MAX = 64
"""Keys in the JWKS file of an issuer that replaces its keys regularly."""

ISSUERS_MAX = 64
"""Issuers that are asked for their keys: one for each bank, and the network's own."""

PRINCIPALS_MAX = 4_096
"""Principals with a client certificate: each is loaded into the TLS context."""

CERTIFICATE_CACHE_MAX = 1_024
"""Client certificates whose key hash is remembered: as many as connections."""

QUOTA_PRINCIPALS_MAX = 8_192
"""Principals whose quota is tracked at once; the one that has been idle longest is dropped first."""

BLOCK_WAIT_MS_MAX = 20_000
"""Longest wait for the next block: an idle network makes one a second, and balancers cut connections that are silent for a minute."""

LINKS_PER_ANSWER_MAX = 2_048
"""Links of one answer: 64 KiB, and a few milliseconds of the loop's time."""

RECEIPTS_BYTES_PER_ANSWER_MAX = 8 * 1024 * 1024
"""Receipts in one answer; the last one may exceed this. It is enough for 2,000 of 4 kB; after many changes of
members each may have a megabyte."""

EVIDENCE_BYTES_PER_ANSWER_MAX = 1024 * 1024
"""JSON of one answer's evidence, unless its first document alone is larger: 1,000 of epoch 0, 250 of epoch 1."""
