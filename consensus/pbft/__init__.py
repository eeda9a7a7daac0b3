"""A PBFT engine over hash-linked blocks. It tolerates arbitrary faults in fewer than a third of the
validators.

`Pbft` is the entry point. A good reading order is `consensus.pbft.messages`,
`consensus.pbft.state`, `consensus.pbft.normal_case`, `consensus.pbft.view_change`,
`consensus.pbft.view_timer` and `consensus.pbft.engine`. `DIVERGENCE.md` lists every difference from
the paper.
"""

from tallystick.consensus.pbft.engine import Pbft

__all__ = ["Pbft"]
