"""Tests for the commands that fetch and verify a real node's checkpoints, and for consistency
proofs over HTTPS.
"""

import json

from tallystick.network.proofs.merkle import verify_consistency
from tests.security.real_node import RealNetwork
from tests.unit.cli.checkpoint_network import network, read_token, run_cli, write_client_config

__all__ = ["network"]  # fixtures


def test_saved_checkpoint_verifies_as_document_and_as_signed_note(network: RealNetwork) -> None:
    genesis = network.folder / "genesis.json"
    common_args = (
        "--config",
        write_client_config(network),
        "--token",
        network.folder / "tokens" / "regulator.jwt",
    )
    for name, extra_args in (("c.json", ()), ("c.note", ("--note",))):
        file = network.folder / name
        assert (
            run_cli("checkpoint", "show", *common_args, "--height", 10, "--out", file, *extra_args)[
                0
            ]
            == 0
        )
        exit_code, output = run_cli("checkpoint", "verify", file, "--genesis", genesis)
        assert (exit_code, "VERIFIED" in output) == (0, True), output
        # Change the first character of the block hash, or of the history root in a note.
        prefix, marker, suffix = file.read_text().partition("\n11\n" if extra_args else '"link": "')
        file.write_text(prefix + marker + ("1" if suffix[0] == "0" else "0") + suffix[1:])
        exit_code, output = run_cli("checkpoint", "verify", file, "--genesis", genesis)
        assert exit_code == 1, output
    exit_code, output = run_cli("checkpoint", "show", *common_args, "--height", 11)
    assert exit_code == 1
    assert "no checkpoint at height 11" in output


def test_consistency_proof_verifies_and_bad_ranges_are_refused(
    network: RealNetwork,
) -> None:
    def fetch_consistency(query: str) -> tuple[int, dict[str, object]]:
        reply = network.edge.call(
            "GET", f"/v1/history/consistency?{query}", token=read_token(network)
        )
        return reply.status, json.loads(reply.body)

    for first, second in ((0, 0), (0, 9), (5, 10), (10, 10), (3, 4)):
        status, document = fetch_consistency(f"from={first}&to={second}")
        assert status == 200
        sizes, roots, proof = document["sizes"], document["roots"], document["proof"]
        assert sizes == [first + 1, second + 1]
        assert isinstance(roots, list)
        assert isinstance(proof, list)
        proof_hashes = [bytes.fromhex(node_hash) for node_hash in proof]
        root_hashes = bytes.fromhex(roots[0]), bytes.fromhex(roots[1])
        assert verify_consistency(first + 1, second + 1, *root_hashes, proof_hashes)
    assert (
        fetch_consistency("from=5")[0]
        == fetch_consistency("from=5&to=x")[0]
        == fetch_consistency("from=6&to=5")[0]
        == 400
    )
    assert fetch_consistency("from=5&to=999999")[0] == 404
    assert (
        fetch_consistency("from=5&to=-1")[0]
        == fetch_consistency("from=5&to=99999999999999999999")[0]
        == 400
    )


def test_unknown_checkpoint_form_is_refused(network: RealNetwork) -> None:
    reply = network.edge.call("GET", "/v1/checkpoints/latest?form=x", token=read_token(network))
    assert reply.status == 400
