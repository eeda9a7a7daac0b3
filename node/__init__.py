"""The validator and observer process.

- `core`: the replica as a state machine without I/O.
- `runtime`: the event loop, the disk writer, clocks and signature workers.
- `storage`: LevelDB, encryption at rest and key management.
- `api`: the node's HTTP handlers.
- `maintenance`: verifying, repairing, backing up and pruning a ledger, and joining from a snapshot.
- `observer`: the node that re-executes blocks without voting.
- `config`, `preflight` and `composition`: settings, checks before the start, and assembly.
"""
