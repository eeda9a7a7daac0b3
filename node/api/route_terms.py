"""The scopes, reason codes and query parameters that several of the node's routes share."""

from typing import Final

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope

SUBMITTERS = frozenset({Scope.SUBMIT})
READERS = frozenset({Scope.READ_OWN, Scope.READ_ALL})
ACCOUNT_READERS = READERS | {Scope.READ_ACCOUNTS}
ALL_READERS = frozenset({Scope.READ_ALL})
BLOCK_READERS = ALL_READERS | {Scope.READ_BLOCKS}
ANYBODY_KNOWN = frozenset({Scope.SUBMIT, Scope.READ_OWN, Scope.READ_ALL, Scope.OPERATE})
"""Scopes that may read network-wide data, such as the genesis document and checkpoints."""
OPERATORS = frozenset({Scope.OPERATE})
LOOKUP = (
    RejectReason.BAD_REQUEST,
    RejectReason.NOT_FOUND,
    RejectReason.NOT_CONFIRMED,
    RejectReason.OVERLOADED,
    RejectReason.NOT_READY,
)
OWN_LOOKUP = (*LOOKUP, RejectReason.FOREIGN_ACCOUNT)
NEEDED = "Required."
READ: Final = {
    "read": (
        '"quorum": respond only after a quorum confirms that this node has every final block. '
        '"local" (default): respond immediately.'
    )
}

BYTES_OR_JSON = ("application/octet-stream", "application/json")
"""Binary by default, and JSON for clients that accept nothing else."""
