"""Creates the consensus engine that the genesis document specifies. The choice never changes for a
network.

Both engines implement `consensus.engine_api.Engine`, so the rest of the node does not depend on
which one is in use.
"""

from typing import assert_never

from tallystick.consensus import engine_api
from tallystick.consensus.pbft import Pbft
from tallystick.consensus.raft import Raft, generate_jitter
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import EngineName
from tallystick.node.core.non_voter import NonVoterEngine
from tallystick.node.core.recovery import damaged_voting_record_error

MISBEHAVIOR_EVENTS = frozenset(
    {
        "garbage",
        "bad-proposal",
        "forged-proposal",
        "forged-vote",
        "forged-view-change",
        "forged-new-view",
        "forged-certificate",
        "forged-disagreement",
        "forged-statement",
    }
)
"""Names of engine trace events that report a message which no honest validator would send."""


def create_engine(
    name: EngineName,
    setup: engine_api.Setup,
    crypto: engine_api.Crypto,
    restored: engine_api.RestoredState,
    now_ms: int,
) -> engine_api.Engine:
    """Create the consensus engine at startup or at the start of an epoch. A node outside the
    validator set gets a no-op engine.

    Raises `OperationalError` if the engine's persisted record cannot be read.
    """
    if setup.node_id not in setup.vote_keys:
        return NonVoterEngine(setup, restored, now_ms)
    try:
        return _create_voting_engine(name, setup, crypto, restored, now_ms)
    except Refused as error:
        raise damaged_voting_record_error(
            f"cannot decode the stored consensus record: {error}"
        ) from None


def _create_voting_engine(
    name: EngineName,
    setup: engine_api.Setup,
    crypto: engine_api.Crypto,
    restored: engine_api.RestoredState,
    now_ms: int,
) -> engine_api.Engine:
    match name:
        case "pbft":
            return Pbft(setup, crypto, restored, now_ms)
        case "raft":
            # Validators need different election timeouts. The seed does not have to be secret.
            seed = setup.genesis_link + setup.node_id.to_bytes(2, "big") + now_ms.to_bytes(8, "big")
            return Raft(setup, crypto, restored, generate_jitter(seed), now_ms)
        case _:
            assert_never(name)
