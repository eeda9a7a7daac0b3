"""The node's logic without I/O, as a pure state machine:
`Replica.handle(event, now_ms) -> Effects`.

The simulator runs the same code. A payment passes through `node.core.mempool` (admission and
mempool), `node.core.proposals` (block building and validation), `node.core.ledger` (execution and
finalization) and `node.core.sync` (serving peers and readers). `node.core.replica` connects these
to a consensus engine, and `node.core.observer_replica` is the read-only variant for observers.
"""
