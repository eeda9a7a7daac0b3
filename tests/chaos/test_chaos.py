"""A short run of `./scripts/chaos`, with each of its faults once."""

import os
import random

import pytest

import chaos
from localnet.hub_traffic import run_hubs

SEED = 1


@pytest.mark.skipif("TALLYSTICK_SERVICES" not in os.environ, reason="requires Patroni and HAProxy")
@pytest.mark.parametrize(
    ("faults", "file_sizes", "validity_s"),
    [
        pytest.param(
            ("lossy-failover", "restore"),
            (20,),
            86_400,
            id="short",
            marks=pytest.mark.timeout(1_800),
        ),
        pytest.param(
            chaos.FAULTS,
            (520, 40, 40, 40, 40),
            chaos.VALIDITY_S,
            id="every-fault",
            marks=[pytest.mark.long, pytest.mark.timeout(5_400)],
        ),
    ],
)
def test_no_fault_doubles_loses_or_declines_a_payment(tmp_path, faults, file_sizes, validity_s):
    is_confidential = os.environ.get("TALLYSTICK_TEST_FORM") == "confidential"
    with run_hubs(tmp_path, SEED, is_confidential, validity_s) as traffic:
        primary = traffic.network.cluster.find_primary_server()
        assert (
            '"synchronous_mode_strict": true' in (primary.data / "patroni.dynamic.json").read_text()
        )
        campaign = chaos.Campaign(
            traffic,
            random.Random(SEED),
            outage_s=7.0,
            restarts_all=False,
            faults=faults,
            file_sizes=file_sizes,
        )
        problems = campaign.run(minutes=0, per_s=0.15)
    print(campaign.summarize())
    assert not problems, chaos.format_problems(problems)
    assert campaign.fault_counts == dict.fromkeys(campaign.faults, 1)
    assert len({(order.debtor.bic, order.message_type) for order in traffic.records.orders}) == 4
    assert traffic.records.recalls
    assert len({(order.debtor.bic, order.currency) for order in traffic.records.stopped}) == 3
    assert traffic.hubs[traffic.network.bank_b.bic].failure_times_s
