"""Under either engine, four real nodes agree on each checkpoint, and three are enough to keep
producing them.
"""

import json
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from localnet.waiting import wait_until
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.checkpoints import (
    CheckpointDocument,
    Statement,
    checkpoint_from_bytes,
    verify_checkpoint,
    verify_signed_note,
)
from tallystick.network.proofs.merkle import verify_consistency
from tallystick.network.proofs.signed_notes import parse_note
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.genesis import EngineName
from tallystick.node.maintenance.node_client import NodeClient
from tallystick.testing import RunningNetwork
from tests.networks import run_network

ENGINES: tuple[EngineName, ...] = ("pbft", "raft")


@pytest.fixture(scope="module")
def networks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, RunningNetwork]]:
    """One network per engine. They run concurrently because they mostly wait for checkpoints."""
    with ExitStack() as stack:
        yield {
            engine: stack.enter_context(
                run_network(tmp_path_factory.mktemp(engine) / "network", engine=engine)
            )
            for engine in ENGINES
        }


def make_client(network: RunningNetwork, name: str) -> NodeClient:
    settings = network.node(name).config
    return NodeClient(
        settings.api_host, settings.api_port, settings.tls_certificate, network.token("regulator")
    )


def wait_for_checkpoint(network: RunningNetwork, name: str, above: int) -> CheckpointDocument:
    """Wait for this node's latest checkpoint to exceed height `above`, and return it. One is made
    every ten seconds of block time.
    """

    def find_checkpoint() -> CheckpointDocument | None:
        document = checkpoint_from_bytes(make_client(network, name).read("/v1/checkpoints/latest"))
        return document if document.checkpoint.statement.height > above else None

    message = f"{name} has no checkpoint above {above}"
    return wait_until(find_checkpoint, message, ignoring=OperationalError)


@pytest.mark.parametrize("engine", ENGINES)
def test_checkpoints_agree_and_continue_with_three_of_four_validators(
    engine: EngineName, networks: dict[str, RunningNetwork]
) -> None:
    network = networks[engine]
    genesis = network.file.genesis
    members = MemberSet.from_genesis(genesis)
    statements: dict[int, Statement] = {}
    for name in network.running:
        document = wait_for_checkpoint(network, name, 0)
        verdict = verify_checkpoint(document, genesis)
        assert verdict.ok, verdict.failed
        statement = document.checkpoint.statement
        assert statements.setdefault(statement.height, statement) == statement
        path = f"/v1/checkpoints/{statement.height}?form=note"
        note = parse_note(make_client(network, name).read(path))
        assert len(verify_signed_note(note, genesis, members)) >= members.quorum
    first_height = max(statements)
    network.stop_node("bank-d")
    later = wait_for_checkpoint(network, "bank-b", first_height).checkpoint.statement
    query = f"/v1/history/consistency?from={first_height}&to={later.height}"
    response = json.loads(make_client(network, "bank-a").read(query))
    older, newer = (bytes.fromhex(hex_hash) for hex_hash in response["roots"])
    assert (older, newer) == (statements[first_height].history_root, later.history_root)
    proof = [bytes.fromhex(hex_hash) for hex_hash in response["proof"]]
    assert verify_consistency(first_height + 1, later.height + 1, older, newer, proof)
