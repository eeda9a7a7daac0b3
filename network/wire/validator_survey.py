"""What nodes report about their ability to vote, for the check before a validator set change.

A node collects the reports of its peers (`node.surveyor`), and the command line
evaluates them (`wallet.core.quorum_forecast`). Reports are JSON with keys in lowercase hex, and
readers ignore unknown fields. They are not signed and never affect consensus: a node that lies
about being able to vote does no more harm than one that withholds its votes.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

REPORT_BYTES_MAX: Final = 16 * 1024
"""Maximum size of an encoded `SurveyedNode`. One that lists 999 peers has about 5,000 bytes."""

_Key = Annotated[str, Meta(pattern=r"\A([0-9a-f]{2})*\Z", max_length=96)]
_Number = Annotated[int, Meta(ge=0, le=2**62)]

Contact = Literal["reported", "maintenance", "no_report"]
"""The result of asking a connected node for its report.

maintenance: it is downloading a snapshot or being repaired. no_report: its peer port cannot be
reached from here.
"""


class SigningKeys(Struct, frozen=True):
    """The public halves of a vote key and a checkpoint key that a node has opened."""

    vote_key: _Key
    checkpoint_key: _Key
    """Empty in a network without checkpoints."""


class NodeReport(Struct, frozen=True):
    """A node's own account of its progress, keys and connections."""

    epoch: _Number
    height: _Number
    block_time_ms: _Number
    halted: bool
    keys: Annotated[tuple[SigningKeys, ...], Meta(max_length=2)]
    """The usable keys: the current ones, and those that a rotation has staged."""
    peers_up: tuple[_Number, ...]


class SurveyedNode(Struct, frozen=True):
    """A running node that is or could become a validator, as the node that asked it saw it."""

    id: int
    tls_key_hash: _Key
    contact: Contact
    report: NodeReport | None


class ListedValidator(Struct, frozen=True):
    """A validator and the keys that the ledger lists for it."""

    id: int
    name: str
    vote_key: _Key
    tls_key_hash: _Key


class ValidatorSurvey(Struct, frozen=True):
    """One node's view of the current validator set and of the nodes that are running."""

    node: int
    validators: tuple[ListedValidator, ...]
    nodes: tuple[SurveyedNode, ...]
