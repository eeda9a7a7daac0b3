"""Under either engine, four real nodes agree on each checkpoint, and three are enough to keep
producing them.
"""

import json
import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tallystick.cli.node_client import NodeClient
from tallystick.network.proofs.checkpoints import (
    CheckpointDocument,
    Statement,
    check_note,
    document_from_bytes,
    verify_checkpoint,
)
from tallystick.network.proofs.merkle import verify_consistency
from tallystick.network.proofs.signed_notes import parse_note
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import EngineName
from tallystick.testing import RunningNetwork, running_network

ENGINES: tuple[EngineName, ...] = ("pbft", "raft")


@pytest.fixture(scope="module")
def networks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, RunningNetwork]]:
    """One network per engine. They run concurrently because they mostly wait for checkpoints."""
    with ExitStack() as running:
        yield {
            engine: running.enter_context(
                running_network(tmp_path_factory.mktemp(engine) / "network", engine=engine)
            )
            for engine in ENGINES
        }


def client(network: RunningNetwork, name: str) -> NodeClient:
    settings = network.node(name).config
    return NodeClient(
        settings.api_host, settings.api_port, settings.tls_certificate, network.token("regulator")
    )


def newest(network: RunningNetwork, name: str, above: int) -> CheckpointDocument:
    """Wait for this node's latest checkpoint to exceed height `above`, and return it. One is made
    every ten seconds of block time.
    """
    until = time.monotonic() + 120
    while time.monotonic() < until:
        try:
            found = document_from_bytes(client(network, name).read("/v1/checkpoints/latest"))
        except OperationalError:
            found = None
        if found is not None and found.checkpoint.statement.height > above:
            return found
        time.sleep(0.1)
    raise AssertionError(f"{name} has no checkpoint above {above}")


@pytest.mark.parametrize("engine", ENGINES)
def test_every_member_has_it_and_three_of_four_go_on(
    engine: EngineName, networks: dict[str, RunningNetwork]
) -> None:
    network = networks[engine]
    genesis = network.file.genesis
    members = MemberSet.from_genesis(genesis)
    said: dict[int, Statement] = {}
    for name in network.running:
        document = newest(network, name, 0)
        verdict = verify_checkpoint(document, genesis)
        assert verdict.ok, verdict.failed
        statement = document.checkpoint.statement
        assert said.setdefault(statement.height, statement) == statement
        path = f"/v1/checkpoints/{statement.height}?form=note"
        note = parse_note(client(network, name).read(path))
        assert len(check_note(note, genesis, members)) >= members.quorum
    first = max(said)
    network.stop_node("bank-d")
    later = newest(network, "bank-b", first).checkpoint.statement
    query = f"/v1/history/consistency?from={first}&to={later.height}"
    told = json.loads(client(network, "bank-a").read(query))
    older, newer = (bytes.fromhex(each) for each in told["roots"])
    assert (older, newer) == (said[first].history_root, later.history_root)
    proof = [bytes.fromhex(each) for each in told["proof"]]
    assert verify_consistency(first + 1, later.height + 1, older, newer, proof)
