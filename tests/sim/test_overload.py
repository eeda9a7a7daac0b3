"""Progress while all validators are slow or paused, and afterwards, in virtual time."""

from dataclasses import replace
from random import Random

import pytest

from tallystick.network.wire.genesis import Parameters
from tests.selection import mark_long_after
from tests.sim.member_change_plan import MemberChange
from tests.sim.plan import IDEAL_CONDITIONS
from tests.sim.recovery import SPARE, Cluster

DEFAULTS = Parameters()
OVERLOAD_MS = 90_000
PAYMENT_EVERY_MS = 3_000
RECOVERY_MS_MAX = DEFAULTS.view_timeout_ms_max + 2_000


def start_cluster(engine, parameters=DEFAULTS):
    return Cluster(engine, 1, parameters, payment_every_ms=PAYMENT_EVERY_MS)


def count_new_blocks(cluster, during_ms):
    height = cluster.world.chain.height
    cluster.run(during_ms)
    return cluster.world.chain.height - height


def count_blocks_with_delay(cluster, delay_ms):
    """Delay every message for a while, and return how many blocks became final meanwhile."""
    cluster.world.net.conditions = replace(IDEAL_CONDITIONS, delay_ms_min=delay_ms)
    cluster.run(2 * delay_ms)  # for blocks that were already under way
    block_count = count_new_blocks(cluster, OVERLOAD_MS)
    cluster.world.net.conditions = IDEAL_CONDITIONS
    return block_count


def starve_validators(cluster, pause_ms, rng):
    """Let each validator run for only 5 ms between pauses of about `pause_ms`."""
    world = cluster.world
    end_ms = world.now_ms + OVERLOAD_MS

    def pause(name):
        for_ms = min(rng.randint(pause_ms // 2, 3 * pause_ms // 2), end_ms - world.now_ms)
        if for_ms > 0:
            world.pause(name, for_ms)
            world.schedule(for_ms + 5, lambda: pause(name))

    for name in world.host_names:
        pause(name)


def assert_payments_resume(cluster):
    assert cluster.measure_max_latency_ms(PAYMENT_EVERY_MS) <= RECOVERY_MS_MAX


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_blocks_become_final_while_messages_take_longer_than_first_timeout(engine):
    cluster = start_cluster(engine)
    assert count_blocks_with_delay(cluster, 2 * DEFAULTS.view_timeout_ms) >= 3
    assert_payments_resume(cluster)


@pytest.mark.long(after=1)
@pytest.mark.parametrize(("timeout_ms_max", "delay_ms"), [(1_000, 2_000), (8_000, 9_000)])
def test_blocks_become_final_with_a_delay_above_the_maximum_timeout(timeout_ms_max, delay_ms):
    cluster = start_cluster("pbft", Parameters(view_timeout_ms_max=timeout_ms_max))
    assert count_blocks_with_delay(cluster, delay_ms) >= 2
    assert_payments_resume(cluster)


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_blocks_become_final_while_all_validators_are_starved(engine):
    cluster = start_cluster(engine)
    starve_validators(cluster, 1_000, Random(1))
    assert count_new_blocks(cluster, OVERLOAD_MS) >= 10
    assert_payments_resume(cluster)


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_payments_resume_after_pauses_longer_than_maximum_timeout(engine):
    cluster = start_cluster(engine)
    starve_validators(cluster, 20_000, Random(1))
    cluster.run(OVERLOAD_MS)
    assert_payments_resume(cluster)


def test_two_missing_connections_cause_view_changes_without_blocks_until_restored():
    """Each validator reaches a quorum, but no three validators reach each other."""
    cluster = start_cluster("pbft")
    cluster.world.cut_links({(0, 2), (2, 0), (1, 3), (3, 1)}, noticed=True, for_ms=OVERLOAD_MS)
    cluster.run(1_000)
    assert count_new_blocks(cluster, OVERLOAD_MS - 1_000) == 0
    assert min(cluster.views) >= OVERLOAD_MS // DEFAULTS.view_timeout_ms_max
    assert_payments_resume(cluster)


@pytest.mark.parametrize("seed", mark_long_after(range(1, 5), 1))
def test_new_validator_votes_in_idle_starved_network(seed):
    change = MemberChange(3_000, "grow", "anybody", False, False, (), "follows", (SPARE,), bank=1)
    cluster = Cluster("pbft", seed, DEFAULTS, (change,), payment_every_ms=10 * OVERLOAD_MS)
    starve_validators(cluster, 100, Random(seed))
    cluster.run(15_000)
    assert cluster.validators[f"node-{SPARE}"].status().final_since_start

    # The quorum is four of five, so every further block needs the new validator's vote.
    cluster.world.crash(cluster.world.get_host("node-0"), None)
    assert count_new_blocks(cluster, 15_000) >= 5
