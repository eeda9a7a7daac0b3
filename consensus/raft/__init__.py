"""A Raft engine over hash-linked blocks. It tolerates crashes of fewer than half of the validators,
but no malicious behavior.

`Raft` is the entry point. A good reading order is `consensus.raft.messages`, `consensus.raft.log`,
`consensus.raft.state`, `consensus.raft.elections`, `consensus.raft.replication`,
`consensus.raft.follower`, `consensus.raft.countersignatures`,
`consensus.raft.read_index_and_transfer` and `consensus.raft.engine`. Quorum arithmetic is in
`consensus.raft.quorums` and `consensus.raft.membership`. Section numbers refer to Ongaro's thesis,
and `DIVERGENCE.md` lists every difference from it.
"""

from tallystick.consensus.raft.election_timer import generate_jitter
from tallystick.consensus.raft.engine import Raft

__all__ = ["Raft", "generate_jitter"]
