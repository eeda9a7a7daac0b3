"""System-wide limits, each with its unit and rationale.

A limit that is part of a data format can be raised only in a new format version. Settings that each
network chooses (validity period, block size and cost, timeouts) are in
`tallystick.network.wire.genesis.Parameters` and cannot exceed these limits.
"""

TRANSACTION_BYTES_MAX = 8_192
"""The maximum size of an encoded transaction. Ten signatures and ten new keys need about 1,600
bytes.
"""

SIGNATURES_MAX = 10
"""The maximum signatures per transaction and keys per account. Each takes about 40 µs to verify."""

WITNESSES_PARSED_MAX = 16
"""The maximum signatures that are decoded, so that a few too many get a specific reason code."""

ASSET_CODE_LENGTH_MAX = 12
"""The maximum length of an asset code. ISO 4217 codes have 3 characters."""

AMOUNT_MINOR_MAX = 2**63 - 1
"""The largest amount, balance or supply, in minor units. It fits a signed 64-bit integer."""

ASSET_EXPONENT_MAX = 6
"""The maximum number of decimal places of an asset."""

TIME_MS_MAX = 2**53 - 1
"""The largest Unix timestamp in milliseconds. JSON parsers that use doubles read it exactly."""

DECIDERS_MAX = 16
"""The maximum number of reviewers that a bank can appoint in addition to its root account."""

SIGNING_LIMITS_MAX = 16
"""The maximum number of assets with a signing limit in one account, which bounds its record."""

WAITING_MAX = 1_000
"""The maximum number of held payments that one account can have at a time.

Queued payments do not count.
"""

POOLED_WAITING_MAX = 100_000
"""From level 10, the same for a bank's root account or settlement account."""

LEGS_MAX = 16
"""The maximum number of amounts (legs) that one transaction moves atomically."""

PENDING_MS_MAX = 30 * 86_400_000
"""How long after its ordering deadline an instruction can stay pending: 30 days."""

QUEUE_PAYMENTS_MAX = 1_000
"""The maximum payments in one bank's queue for one asset. A full queue's record has 115 kB."""

BANK_QUEUED_MAX = 4_000
"""The maximum queued payments of one bank in all assets.

A block rewrites every queue that it changes, so this limits the work that one bank can cause.
"""

QUEUE_ACCOUNTS_MAX = 4
"""The maximum accounts with payments in one queue: the root account, the bank's settlement account
and two former ones.
"""

CALENDAR_DAYS_MAX = 128
"""The maximum business days in one calendar change: about half a year, which needs 5.4 kB."""

CLOSE_OFFSET_DAYS_MAX = 7
"""How far from its date a business day can close. It catches instants in the wrong unit."""

OPEN_DAYS_MAX = 14
"""The most days for which a new business day can stay open: a long holiday and its weekends.

An open day cannot be shortened, so one mistyped year would otherwise block an asset's calendar.
"""

LIMIT_ROWS_MAX = 8
"""The maximum limit rows in one set. An account has a set from the network, its bank and itself."""

LIMIT_SETS_CHANGED_MAX = 32
"""The maximum limit sets in one change. Full sets for four tiers of eight assets need 7 kB."""

ASSESSMENT_WAIT_MS_MAX = 2_000
"""The longest time that a limit row can make a node wait for a score or screening result."""

CUSTOMER_ACCOUNTS_MAX = 32
"""The maximum accounts of one customer."""

APPROVAL_SEEDS_MAX = 8
"""The maximum number of seeds under which one account's first approvals can be stored.

Ending a held instruction reads one record for each of them.
"""

LINKED_COUNTERS_MAX = 512
"""The maximum counters that one link adds to a customer, from protocol level 7.

An account has up to three per asset, so a single account can always be linked.
"""

RESTRICTIONS_MAX = 16
"""The maximum restrictions on one account or customer, from the bank and the authority each."""

POOLED_RESTRICTIONS_MAX = 512
"""From level 8, the bank's share of restrictions on its root account or settlement account, which
pay for many customers. They add about 70 kB to the account's controls record.
"""

POOLED_BLOCKS_MAX = 100_000
"""From level 10, the number of its bank's restrictions up to which such an account accepts blocks
from the attester and the ledger. Those beyond `RESTRICTIONS_MAX` get separate records.
"""

FORMER_SETTLEMENT_ACCOUNTS_MAX = 64
"""How many settlement accounts a bank can replace within 7 days, from level 8."""

INCOMING_FINDINGS_MAX = 16
"""The number of recent findings on incoming payments that the ledger keeps per account."""

BLOCK_TRANSACTIONS_MAX = 4_096
"""The maximum transactions per block. It keeps a proposal of 32-byte ids below 132 kB."""

BLOCK_WORK_MAX = 60_000
"""The most of `block_work_max` that a block's transactions can use, from protocol level 7.

It admits `BLOCK_TRANSACTIONS_MAX` transfers, and keeps every block below a third of a frame.
"""

BLOCK_OUTCOMES_MAX = 3 * BLOCK_TRANSACTIONS_MAX
"""The maximum outcomes per block.

There are three groups, each limited to `BLOCK_TRANSACTIONS_MAX`: the block's transactions, the held
payments that they resolve, and the held payments that expire as windows close.
"""

MEMBERS_MAX = 64
"""The maximum validators per lane. Every validator sends its votes to every other."""

MEMBERS_BFT_MIN = 4
"""The smallest validator set that tolerates one Byzantine fault (n > 3f)."""

MEMBER_ID_MAX = 999
"""The highest validator id. Ids from 1,000 belong to observers."""

MEMBERS_CHANGED_MAX = 20
"""The maximum removals, additions and spare ids (each) in one validator set change.

With the longest names and ten signatures, such a change still fits in an 8 kB transaction.
"""

SPARES_MAX = 256
"""The maximum number of unused spare ids: four per validator."""

EPOCHS_PROVEN_MAX = 64
"""The maximum number of validator set changes in one proof or one response.

Up to this epoch, a proof carries every change since genesis.
"""

EPOCHS_RESERVED = 8
"""How many of the first 64 validator set changes key rotations must leave for other changes."""

EPOCHS_RECENT = 4
"""The number of validator set changes that a proof carries after epoch `EPOCHS_PROVEN_MAX`."""

LIMITS_CHANGED_MAX = 64
"""The maximum AML limits in one change: two rules for four tiers of eight assets.

Together with the three lists below and ten signatures, this fits in an 8 kB transaction.
"""

TIERS_CHANGED_MAX = 20
"""The maximum account tier updates in one change."""

ASSETS_ADDED_MAX = 8
"""The maximum new assets in one change, each with its limits."""

ROLES_CHANGED_MAX = 8
"""The maximum role assignments in one change."""

SILENCE_MS_MIN = 86_400_000
"""The minimum period of governor inactivity before a successor can take over: one day."""

PARTICIPANTS_MAX = 4_096
"""The maximum number of banks in a network's life, including those that have left."""

BANK_NAME_BYTES_MAX = 192
"""The longest name of an admitted bank in UTF-8, so that the `banks` record fits in a state row."""

ASSETS_MAX = 64
"""The maximum assets per ledger. An account record holds one balance for each asset it uses."""

BODIES_PER_FRAME_MAX = 512
"""The maximum transactions in one forwarding frame."""

FRAME_BYTES_MAX = 16 * 1024 * 1024
"""The maximum size of a WebSocket message between nodes. Catch-up responses are the largest."""

CONSENSUS_MESSAGE_BYTES_MAX = 512 * 1024
"""The maximum size of a consensus message: a proposal, or a new view with all certificates."""

PIPELINE_MAX = 8
"""The maximum number of in-flight proposals that a genesis document can configure."""

CATCH_UP_BLOCKS_MAX = 64
"""The maximum blocks in one catch-up response. `CATCH_UP_BYTES` also applies."""

CATCH_UP_BYTES = 4 * 1024 * 1024
"""The target size of a catch-up response's blocks, with their outcomes and findings.

The response ends after the block that exceeds this size.
"""

STATE_CHUNK_BYTES = 64 * 1024
"""The target size of a snapshot chunk, which takes about 3 ms to serve.

A chunk ends with the first row that reaches this size.
"""

STATE_ROW_BYTES_MAX = 2 * 1024 * 1024
"""The maximum size of one state row.

The largest is the `banks` record, with up to 4,096 entries of about 300 bytes.
"""

STATE_ROWS_MAX = 16_384
"""The maximum rows per snapshot chunk. Account rows exceed 60 bytes; window rows have about 50."""

GENESIS_BYTES_MAX = 4 * 1024 * 1024
"""The maximum size of the genesis document in its binary (hashed) encoding."""

GENESIS_FILE_BYTES_MAX = 16 * 1024 * 1024
"""The maximum size of the genesis JSON file, which is about three times the binary size."""

RECEIPT_BYTES_MAX = 3 * 1024 * 1024
"""The maximum size of a JSON receipt file.

A receipt has 4 kB in epoch 0. Each validator set change adds 4 kB (4 validators) to 38 kB (64).
"""

MERKLE_PATH_MAX = 64
"""The maximum number of hashes in a Merkle inclusion path."""

PARSED_KEYS_MAX = 65_536
"""The cache size for parsed public keys of each type. An entry takes about 300 bytes."""

ASSET_HASHES_MAX = 256
"""The cache size for hashed EIP-712 strings. A miss costs 1 µs."""

AMOUNT_TEXT_LENGTH_MAX = 32
"""The maximum length of an amount as text. The largest valid amount has 20 characters."""

SESSION_MESSAGE_BYTES_MAX = 4 * 1024
"""The maximum size of a handshake message between nodes."""

BODIES_FRAME_BYTES_MAX = 4 * 1024 * 1024 + 16 * 1024
"""The maximum size of a forwarding frame: `BODIES_PER_FRAME_MAX` full transactions with lengths."""

FRAMES_PER_MESSAGE_MAX = 4_096
"""The maximum frames per WebSocket message. Any backlog goes into the next message."""

NOTE_BYTES_MAX = 64 * 1024
"""The maximum size of a signed note: 64 validator lines of 200 bytes and 64 longer witness
lines.
"""

NOTE_LINES_MAX = 256
"""The maximum signatures on a note, for 64 validators plus witnesses. C2SP requires at least 16."""

CHECKPOINT_MESSAGE_BYTES_MAX = 1_024
"""The maximum size of a validator's checkpoint message, which is normally 250 bytes."""
