"""The messages that each channel of a peer connection carries."""

from tallystick.consensus.pbft import messages as pbft
from tallystick.consensus.raft import messages as raft
from tallystick.network import handshake
from tallystick.network.wire.frames import Channel
from tallystick.node.core import messages
from tallystick.node.core.sync.checkpoints import Share

MESSAGES_BY_CHANNEL = {
    Channel.SESSION: (handshake.Hello, handshake.Refusal),
    Channel.CONSENSUS: (pbft.Message, raft.Message),
    Channel.BODIES: (messages.BodyMessage,),
    Channel.CATCH_UP: (messages.CatchUpMessage,),
    Channel.CHECKPOINTS: (Share,),
}
