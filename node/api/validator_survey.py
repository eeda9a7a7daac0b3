"""Serves the survey of validators with which a client checks a validator set change, and the
validators' address descriptors.

The models document `network.wire.validator_survey` in the OpenAPI document.
"""

from typing import Final

import msgspec
from aiohttp import web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.validator_survey import Contact
from tallystick.node.api.dependencies import DEPENDENCIES
from tallystick.node.api.route_terms import ANYBODY_KNOWN
from tallystick.server.http.route import RouteTable
from tallystick.server.http.schemas import Hex, Model


class NodeSigningKeys(Model):
    """The public keys of the signing keys that a node has loaded. `checkpoint_key` is empty in a
    network without checkpoints.
    """

    vote_key: Hex
    checkpoint_key: Hex


class NodeReport(Model):
    """What a node reports about itself. `keys` includes keys that are staged for a rotation."""

    epoch: int
    height: int
    block_time_ms: int
    halted: bool
    keys: list[NodeSigningKeys]
    peers_up: list[int]


class SurveyedNode(Model):
    """The responding node, a peer, or a peer of a peer. `report` is null if the node is downloading
    a snapshot or being repaired (`maintenance`), or sent no report (`no_report`).
    """

    id: int
    tls_key_hash: Hex
    contact: Contact
    report: NodeReport | None


class ListedValidator(Model):
    """A current validator and the keys that the ledger lists for it."""

    id: int
    name: str
    vote_key: Hex
    tls_key_hash: Hex


class ValidatorsResponse(Model):
    """The current validators, and the running nodes that are or could become validators."""

    node: int
    validators: list[ListedValidator]
    nodes: list[SurveyedNode]


class DescriptorsResponse(Model):
    """A MessagePack array of address descriptors, each to be verified against the validator set."""

    descriptors: Hex


ROUTES: Final = RouteTable()


@ROUTES.add(
    "validators",
    "GET /v1/validators",
    ANYBODY_KNOWN,
    refusals=(RejectReason.NOT_READY,),
    served_by_observer=False,
)
async def survey_validators(request: web.Request) -> ValidatorsResponse:
    """Ask the connected validators and joining nodes for their heights, keys and connections.
    Commands use this route to check a validator set change before they send it.

    A survey takes a few seconds if a peer does not respond.
    """
    survey = request.app[DEPENDENCIES].survey_validators
    if survey is None:
        raise Refused(RejectReason.NOT_READY, "This node has no peer connections to survey.")
    return ValidatorsResponse.model_validate(msgspec.to_builtins(await survey()))


@ROUTES.add("descriptors", "GET /v1/descriptors", ANYBODY_KNOWN)
async def get_descriptors(request: web.Request) -> DescriptorsResponse:
    """Get the addresses that the validators advertise, each signed with the validator's TLS key."""
    return DescriptorsResponse(descriptors=request.app[DEPENDENCIES].encode_descriptors().hex())
