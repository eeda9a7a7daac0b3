"""Identifier types. Internally, ids are bytes or integers and never hex strings."""

from typing import NewType

BodyId = NewType("BodyId", bytes)
"""The 32-byte id of an encoded transaction: SHA-256(0x00 ‖ raw), its leaf hash in the block."""

TxDigest = NewType("TxDigest", bytes)
"""The 32-byte EIP-712 digest that the sender signs. It does not cover the signatures."""

PaymentId = NewType("PaymentId", bytes)
"""A 32-byte idempotency key, chosen by the client and unique per account. It can encode a UETR."""

AccountId = NewType("AccountId", bytes)
"""A 20-byte account id, derived by the ledger from (participant, serial)."""

ParticipantId = NewType("ParticipantId", int)
"""The id (u32) of a bank, as listed in the genesis document."""

NodeId = NewType("NodeId", int)
"""The id (u16) of a node in the peer protocol. Ids are never reused."""

Link = NewType("Link", bytes)
"""The 32-byte block hash, which covers the header and the execution result."""

Height = NewType("Height", int)
Epoch = NewType("Epoch", int)
View = NewType("View", int)
