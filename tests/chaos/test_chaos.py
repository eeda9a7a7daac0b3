"""A short run of `./scripts/chaos`, with each fault once, except for the half-hour `gap`."""

import os
import random

import pytest

import chaos
from localnet.hub_customers import CustomerTraffic
from localnet.hub_traffic import run_hubs

pytestmark = [pytest.mark.allow_lag, pytest.mark.real_timeouts]

SEED = 1
VALIDITY_S = 86_400


@pytest.mark.skipif("TALLYSTICK_SERVICES" not in os.environ, reason="requires Patroni and HAProxy")
@pytest.mark.timeout(1_800)
@pytest.mark.parametrize(
    ("faults", "file_sizes"),
    [
        pytest.param(("lossy-failover", "restore"), (20,), id="data-loss"),
        pytest.param(
            [fault for fault in chaos.FAULTS if fault not in chaos.ACCIDENTS],
            (520, 40, 40, 40, 40),
            id="outages",
            marks=pytest.mark.long,
        ),
    ],
)
def test_no_fault_doubles_loses_or_declines_a_payment(tmp_path, faults, file_sizes):
    is_confidential = os.environ.get("TALLYSTICK_TEST_FORM") == "confidential"
    with run_hubs(
        tmp_path,
        SEED,
        is_confidential,
        VALIDITY_S,
        traffic_class=CustomerTraffic,
        has_third_bank=True,
    ) as traffic:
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
            rounds_per_fault=1,
        )
        problems = campaign.run(minutes=0, per_s=0.15)
    print(campaign.summarize())
    assert not problems, chaos.format_problems(problems)
    assert campaign.fault_counts == dict.fromkeys(campaign.faults, 1)
    assert len({(order.debtor.bic, order.message_type) for order in traffic.records.orders}) == 5
    assert len({(order.debtor.bic, order.creditor.bic) for order in traffic.sent_s}) == 4
    assert traffic.records.recalls
    assert traffic.records.list_blocked_orders()
    assert len({event.bic for event in traffic.records.events if "credited/" in event.id}) == 2
    stopped_kinds = {(order.debtor.bic, order.currency) for order in traffic.records.stopped}
    assert len(stopped_kinds) == (3 if "restore" in faults else 2)  # accidents also queue USD
    assert traffic.hubs[traffic.network.bank_b.bic].failure_times_s
