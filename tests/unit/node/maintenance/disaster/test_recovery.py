"""Tests for freeze, plan and apply on whole replicas. `tests/sim` adds random faults."""

import pytest
from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.consensus.accountability.double_sign_guard import generation_for_view
from tallystick.network.wire.membership import EpochMembers
from tallystick.node.core.events import ReadAtQuorum
from tallystick.node.core.ledger import schema
from tallystick.node.maintenance.disaster.plan import describe_plan
from tallystick.node.maintenance.disaster.report import Report, sign_report
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.procedure import verify
from tests.sim.crypto import Signer
from tests.unit.node.core.epoch_network import NEW_NODE, SPARE
from tests.unit.node.maintenance.disaster.disaster_network import ENGINES, DisasterNetwork


@pytest.fixture(params=ENGINES)
def network(request: pytest.FixtureRequest) -> DisasterNetwork:
    return DisasterNetwork(request.param)


def get_generation(network: DisasterNetwork, node: int) -> int:
    certificate = network.get_replica(node).ledger.blocks.certificate
    assert certificate is not None
    return generation_for_view(certificate.view)


def finalize_on_lost_validators(network: DisasterNetwork, transaction: bytes) -> tuple[int, bytes]:
    """Finalize a block on validators 2 and 3 only, and return its height and hash."""
    network.uninformed = {0, 1}
    network.settle(transaction, node=2)
    ledger = network.get_replica(2).ledger
    assert network.get_replica(0).ledger.height < ledger.height
    return ledger.height, ledger.link


def truncate_log(report: Report) -> Report:
    """Return a report whose Raft log outranks the real one but omits its pending blocks."""
    if report.log is None:
        return report
    return replace(report, log=replace(report.log, final_term=report.log.term + 1, rows=()))


def test_block_finalized_only_on_lost_validators_is_preserved(network):
    height, link = finalize_on_lost_validators(network, network.pay(amount_minor=7))
    plan = network.recover()
    assert (plan.tip_height, plan.tip_block_hash) == (height, link)
    assert f"resumes from block {height} ({link.hex()})" in describe_plan(plan)[0]
    for node in range(4):
        store = network.get_node(node).store
        assert not verify(
            store, network.genesis, Depth.MERKLE, check_vote=network.keys.verify
        ).findings

    network.start_all(range(4))
    network.settle(network.pay(amount_minor=100), node=3)
    network.wait_until(network.is_in_sync)
    assert network.balance(3, bank=1) == 107
    assert network.get_replica(3).ledger.block(height + 1).header.parent_link == link
    assert get_generation(network, 3) == 1
    assert not network.list_halts()


def test_revived_validator_catches_up_from_an_old_backup(network):
    old_backup = network.back_up(2)
    for _ in range(3):
        network.settle(network.pay())
    finalize_on_lost_validators(network, network.pay())
    network.stop_all()
    plan = network.plan(network.freeze(0), network.freeze(1))
    network.replace_disk(2, old_backup)
    assert [network.apply(plan, node).is_revived for node in range(3)] == [False, False, True]
    network.start_all(range(3))
    network.settle(network.pay(), node=2)
    assert network.balance(2, bank=1) == 50


def test_recovery_plan_requires_enough_distinct_reports(network):
    network.stop_all()
    report = network.freeze(0)
    with pytest.raises(OperationalError, match="needs reports from 2 of them, but has 1"):
        network.plan(report, report)


def test_plan_warns_if_it_has_no_spare_report(network):
    network.stop_all()
    reports = [network.freeze(node) for node in range(3)]
    assert "can hide a final block" in " ".join(describe_plan(network.plan(*reports[:2])))
    assert "can hide" not in " ".join(describe_plan(network.plan(*reports)))


def test_plan_refuses_changed_and_misattributed_reports(network):
    network.stop_all()
    first, second = network.freeze(0), network.freeze(1)
    changed = replace(second, report=replace(second.report, final=None))
    misattributed = sign_report(second.report, Signer(first.report.signer, network.keys))
    for report in (changed, misattributed):
        with pytest.raises(OperationalError, match="report of validator 1 was changed"):
            network.plan(first, report)
    with pytest.raises(OperationalError, match="another network"):
        network.plan(first, replace(second, report=replace(second.report, chain=1)))
    with pytest.raises(OperationalError, match="--generation 2"):
        network.plan(first, network.freeze(1, 2))


def test_plan_refuses_a_report_that_announces_its_own_key(network):
    finalize_on_lost_validators(network, network.pay())
    network.stop_all()
    first, second = network.freeze(0), network.freeze(1)
    outsider = replace(network.genesis.members[0], vote_key=network.keys.public[NEW_NODE])
    forged = replace(truncate_log(first.report), next_members=(EpochMembers(1, (outsider,)),))
    with pytest.raises(OperationalError, match="report of validator 0 was changed"):
        network.plan(first, second, sign_report(forged, Signer(NEW_NODE, network.keys)))


def test_plan_ignores_a_log_that_its_validator_did_not_sign(network):
    height, link = finalize_on_lost_validators(network, network.pay())
    network.stop_all()
    first, second = network.freeze(0), network.freeze(1)
    outsider = replace(network.genesis.members[0], vote_key=network.keys.public[NEW_NODE])
    announcement = replace(second.report, next_members=(EpochMembers(1, (outsider,)),))
    plan = network.plan(
        first,
        sign_report(announcement, Signer(announcement.signer, network.keys)),
        sign_report(truncate_log(first.report), Signer(NEW_NODE, network.keys)),
    )
    assert (plan.tip_height, plan.tip_block_hash) == (height, link)


def test_freeze_can_be_repeated_until_new_generation_starts(network):
    network.stop_all()
    assert network.freeze(0) == network.freeze(0)
    with pytest.raises(OperationalError, match="can freeze for generation 1 or 2"):
        network.freeze(0, 3)
    network.recover()
    network.start_all(range(4))
    network.settle(network.pay())
    network.stop_all()
    with pytest.raises(OperationalError, match="can freeze for generation 2"):
        network.freeze(0, 1)


def test_freeze_refuses_a_validator_without_its_history(network):
    network.stop_all()
    signer = network.freeze(0).report.final.votes[-1].signer
    rows, guard = network.back_up(0)[0], network.copy_disk(signer)[1]
    network.replace_disk(signer, (rows, guard))
    with pytest.raises(OperationalError, match="guard is ahead of the database"):
        network.freeze(signer)
    network.replace_disk(signer, (rows, None))
    with pytest.raises(OperationalError, match="blank, but this validator voted"):
        network.freeze(signer, never_voted=True)
    network.replace_disk(signer, ({}, None))
    with pytest.raises(OperationalError, match="guard is blank"):
        network.freeze(signer)


def test_applying_plan_completes_after_crash_between_its_two_writes(network):
    finalize_on_lost_validators(network, network.pay())
    stale_guard = network.copy_disk(3)[1]
    plan = network.recover()
    network.replace_disk(2, (network.copy_disk(2)[0], None))
    network.replace_disk(3, (network.copy_disk(3)[0], stale_guard))
    for node in (0, 1, 2, 3, 3):
        network.apply(plan, node)
    network.start_all(range(4))
    network.settle(network.pay())
    assert network.balance(0, bank=1) == 20
    assert not network.list_halts()


def test_applying_plan_is_a_no_op_once_validator_has_resumed(network):
    plan = network.recover()
    network.start_all(range(3))
    network.settle(network.pay())
    network.stop_all()
    disk = network.copy_disk(2)
    assert network.apply(plan, 2).was_running
    assert network.copy_disk(2) == disk


def test_plan_does_not_revive_a_validator_twice(network):
    plan = network.recover()
    network.start_all(range(3))
    network.settle(network.pay())
    network.stop_all()
    for node, message in ((2, "already voted in generation 1"), (1, "reported as a survivor")):
        network.replace_disk(node, network.back_up(0))
        with pytest.raises(OperationalError, match=message):
            network.apply(plan, node)


def test_second_recovery_invalidates_first_plan(network):
    first_plan = network.recover()
    network.start_all(range(4))
    network.settle(network.pay())
    assert network.recover(survivors=(2, 3), lost=(0, 1)).generation == 2
    with pytest.raises(OperationalError, match="Use the latest plan"):
        network.apply(first_plan, 2)
    network.start_all(range(4))
    network.settle(network.pay())
    assert (network.balance(0, bank=1), get_generation(network, 0)) == (20, 2)


def test_returning_validator_halts_and_can_still_apply_plan(network):
    old_disk = network.copy_disk(3)
    plan = network.recover(lost=(2,))
    network.start_all(range(3))
    network.settle(network.pay())
    network.replace_disk(3, old_disk)
    network.start_all([3])
    network.wait_until(network.list_halts)
    assert list(network.list_halts()) == [3]
    assert "recovered from a disaster" in network.list_halts()[3]

    network.crash(3)
    assert not network.apply(plan, 3).is_revived
    network.crash(1)
    network.start_all([3])
    network.settle(network.pay())


def test_stale_and_frozen_validators_cannot_commit_or_serve_reads(network):
    network.stop_all()
    network.freeze(0)
    network.start_all((0, 2, 3))
    heights = network.heights()
    network.submit(2, network.pay())
    network.deliver_event(0, ReadAtQuorum(1_000))
    network.deliver_event(2, ReadAtQuorum(1_001))
    network.advance_time(5_000)
    assert (network.heights(), network.readable) == (heights, set())


def test_recovery_generation_carries_over_to_epoch_with_new_validators(network):
    network.recover()
    network.start_all((0, 1, 2, 3, SPARE, NEW_NODE))
    network.settle(network.build_spare_activation())
    network.settle(network.change(leaving=(2,), joining=(NEW_NODE,)))
    network.wait_until(network.is_in_sync)
    network.crash(3)
    network.settle(network.pay())
    network.deliver_event(0, ReadAtQuorum(1_000))
    network.wait_until(lambda: network.readable)
    assert (network.epochs_by_node()[0], get_generation(network, 0)) == (2, 1)
    assert not network.list_halts()


def test_epoch_closing_block_requires_reports_from_next_validator_set(network):
    height, link = finalize_on_lost_validators(network, network.build_spare_activation())
    network.stop_all()
    reports = [network.freeze(0), network.freeze(1)]
    with pytest.raises(OperationalError, match="the new set has 4 validators"):
        network.plan(*reports)

    plan = network.plan(*reports, network.freeze(SPARE, never_voted=True))
    assert (plan.tip_height, plan.tip_block_hash) == (height, link)
    for node in (2, 3):
        network.replace_disk(node, network.back_up(0))
    for node in (0, 1, 2, 3, SPARE):
        network.apply(plan, node)
    network.start_all((0, 1, 2, 3, SPARE))
    network.wait_until(lambda: set(network.epochs_by_node().values()) == {1})
    network.crash(3)
    network.settle(network.pay())
    assert get_generation(network, 0) == 1


def test_surviving_validator_in_previous_epoch_is_counted_and_resumes(network):
    network.uninformed = {0}
    network.settle(network.change(leaving=(3,), joining=(NEW_NODE,)), node=1)
    assert network.epochs_by_node()[0] == 0
    network.recover(survivors=(1, 0), lost=(2,))
    network.start_all(range(3))
    network.wait_until(network.is_in_sync)
    network.settle(network.pay())
    assert (network.epochs_by_node()[0], get_generation(network, 0)) == (1, 1)


def test_node_with_old_guard_does_not_vote_on_recovered_ledger(network):
    old_rows, old_guard = network.copy_disk(3)
    network.recover(lost=(2,))
    network.start_all(range(3))
    network.settle(network.change(joining=(NEW_NODE,)))
    network.start_all([3])
    network.wait_until(network.list_halts)
    assert "recovered from a disaster" in network.list_halts()[3]

    network.crash(3)
    repaired_rows = {schema.GUARD: old_guard, schema.ENGINE: old_rows[schema.ENGINE]}
    network.replace_disk(3, (network.back_up(0)[0] | repaired_rows, old_guard))
    with pytest.raises(OperationalError, match="recovered from a disaster"):
        network.start(3)
