"""A Raft engine over hash-linked blocks. It tolerates crashes of fewer than half of the validators,
but no malicious behavior.

`Raft` is the entry point. A good reading order is `consensus.raft.messages`, `consensus.raft.log`,
`consensus.raft.state`, `consensus.raft.elections`, `consensus.raft.replication`,
`consensus.raft.following`, `consensus.raft.countersigning`, `consensus.raft.operations` and
`consensus.raft.core`. Quorum arithmetic is in `consensus.raft.quorums` and
`consensus.raft.membership`. Section numbers refer to Ongaro's thesis, and `DIVERGENCE.md` lists
every difference from it.
"""

from tallystick.consensus.raft.core import Raft
from tallystick.consensus.raft.election_clock import jitter_of

__all__ = ["Raft", "jitter_of"]
