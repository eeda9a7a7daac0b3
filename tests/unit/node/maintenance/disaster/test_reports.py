"""Tests for which reports count, and for reports that contain a false list of transactions."""

import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from tallystick.cli.recover.commands import recover_app
from tallystick.common.errors import OperationalError
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.network.wire.transactions import ActivateSpare
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_data import BLOCK_DATA
from tallystick.node.maintenance.disaster.files import (
    build_plan_from_files,
    read_plan,
    write_plan,
    write_report,
)
from tallystick.node.maintenance.disaster.plan import describe_plan
from tallystick.node.maintenance.disaster.report import sign_report
from tallystick.node.maintenance.repair.safety_state import recover_commitments
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.procedure import verify
from tests.sim.crypto import Signer
from tests.unit.node.maintenance.disaster.disaster_network import ENGINES, DisasterNetwork

STAGED_KEY = 100


def stop_during_rotation(engine: str, uninformed: set[int], real_keys: bool = False):
    """Rotate validator 1's key, and stop before the `uninformed` validators learn of it."""
    network = DisasterNetwork(engine, real_keys=real_keys)
    rotation = ActivateSpare(
        **network._common_fields(1),
        member=1,
        spare=1,
        vote_key=network.keys.add_key(STAGED_KEY),
        tls_key_hash=network.genesis.members[1].tls_key_hash,
    )
    network.uninformed = set(uninformed)
    network.settle(network.sign(rotation, 1), node=2)
    network.stop_all()
    return network


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("uninformed", [{1}, {0, 1}])
def test_rotating_validator_counts_only_with_its_staged_key(engine, uninformed):
    network = stop_during_rotation(engine, uninformed)
    first, retired = network.freeze(0), network.freeze(1)
    with pytest.raises(OperationalError, match=r"too few reports.*signed with a retired vote key"):
        network.plan(first, retired)
    staged = sign_report(retired.report, Signer(STAGED_KEY, network.keys))
    plan = network.plan(first, retired, staged)
    assert plan.reporters == (0, 1)
    assert "retired" not in " ".join(describe_plan(plan))


def test_plan_warns_about_a_retired_key_and_does_not_count_it():
    network = stop_during_rotation("pbft", {1})
    plan = network.plan(*map(network.freeze, (0, 1, 2)))
    assert plan.reporters == (0, 2)
    assert "signed with a retired vote key" in " ".join(describe_plan(plan))


def test_report_cannot_call_a_closing_block_final_and_omit_the_next_set():
    network = stop_during_rotation("pbft", {0, 1})
    lie = replace(network.freeze(2).report, epochs=())
    with pytest.raises(OperationalError, match=r"validator 2 is invalid.*omits that change"):
        network.plan(network.freeze(0), sign_report(lie, Signer(2, network.keys)))


def test_report_file_carries_the_signature_of_the_staged_key(tmp_path):
    network = stop_during_rotation("pbft", {1}, real_keys=True)
    paths = [tmp_path / "0.json", tmp_path / "1.json"]
    network.keys.add_key(STAGED_KEY + 1)  # staged on validator 0, but never sent to the ledger
    for node, staged_key in ((0, STAGED_KEY + 1), (1, STAGED_KEY)):
        signed = network.freeze(node)
        staged = sign_report(signed.report, Signer(staged_key, network.keys))
        write_report(paths[node], signed, staged.signature)
    write_plan(tmp_path / "plan.json", build_plan_from_files(network.genesis, paths))
    reports = read_plan(tmp_path / "plan.json")
    assert [signed.report.signer for signed in reports] == [0, 1, 1]
    assert network.plan(*reports).reporters == (0, 1)


def test_plan_command_names_a_forged_file_and_keeps_its_inputs(tmp_path):
    network = DisasterNetwork("pbft", real_keys=True)
    network.stop_all()
    genesis, first, second, forged = (tmp_path / name for name in ("genesis", "a", "b", "forged"))
    genesis.write_bytes(genesis_to_json(network.genesis))
    write_report(first, network.freeze(0), None)
    write_report(second, network.freeze(1), None)
    write_report(forged, sign_report(network.freeze(2).report, Signer(3, network.keys)), None)
    with pytest.raises(OperationalError, match=f"^{forged}: the report of validator 2"):
        build_plan_from_files(network.genesis, [first, forged, second])

    (tmp_path / "alias").symlink_to(second)
    for out in (first, tmp_path / "alias", genesis):
        content = out.read_bytes()
        arguments = ["plan", first, second, "--genesis", genesis, "--out", out, "--json"]
        result = CliRunner().invoke(recover_app, list(map(str, arguments)))
        assert result.exit_code
        assert "would overwrite the input file" in result.output
        assert out.read_bytes() == content


@pytest.mark.parametrize("false_ids", [b"", b"\x07" * 32])
def test_stored_false_transaction_list_blocks_neither_repair_nor_recovery(false_ids):
    network = DisasterNetwork("pbft")
    network.uninformed = {0, 1}
    network.settle(network.pay(amount_minor=7), node=2)
    network.stop_all()
    node = network.get_node(0)
    false_rows = {
        key: BLOCK_DATA.encode(replace(data, ids=false_ids))
        for key, row in node.store.scan(schema.PENDING)
        if (data := BLOCK_DATA.decode(row)).ids
    }
    assert false_rows
    node.store.write([false_rows])
    report = verify(node.store, network.genesis, Depth.MERKLE, check_vote=network.keys.verify)
    assert not report.findings
    commitments = recover_commitments(node.store, "pbft", report.height, node.guard.read())
    assert false_rows.items() <= commitments.rows.items()

    reports = network.freeze(0), network.freeze(1)
    assert network.plan(*reports).blocks == network.plan(*reports[::-1]).blocks
    network.recover()
    network.start_all((0, 2, 3))
    network.settle(network.pay(amount_minor=100))
    assert network.balance(0, bank=1) == 107
