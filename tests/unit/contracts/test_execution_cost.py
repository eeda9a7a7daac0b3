"""A block of level 7 ends when its metered budget is spent, which also limits its size."""

from itertools import islice

import pytest
from msgspec.structs import replace

from benches.block_budget import SHAPES
from benches.costly_blocks import BUILDERS, add_backlog, build_transfers
from benches.crafted_ledger import AccountProfile, CraftedLedger
from tallystick.contracts.execution_cost import BYTES_PER_UNIT_MAX
from tallystick.contracts.protocol_levels import LEVELS, NEWEST
from tallystick.contracts.state_machine import allowed_transaction_types
from tallystick.network.wire import bounds
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ChangePolicy, LinkCustomer, Resolve
from tallystick.node.core.sync.block_ranges import encode_incoming_findings, run_from
from tallystick.node.core.sync.block_server import serve_block_range

SMALL = Parameters(block_transactions_max=50, block_work_max=700)
PAYEE_ROWS = SHAPES["24 payee rules"].rows


def test_benchmark_has_a_builder_for_every_transaction_type():
    assert BUILDERS.keys() == allowed_transaction_types(LEVELS[NEWEST])


def test_full_block_of_plain_transfers_fits_its_budget():
    crafted = CraftedLedger(7, AccountProfile(100), SMALL)
    assert len(crafted.build_longest_block(build_transfers(crafted)).bodies) == 50


@pytest.mark.parametrize(
    ("shape", "fitting"),
    [
        (AccountProfile(100, rows=PAYEE_ROWS), 5),
        (AccountProfile(100, assets=64, history_hours=1), 3),
    ],
    ids=["rules", "assets"],
)
def test_costly_transactions_end_block_early_from_level_7(shape, fitting):
    ledgers = [CraftedLedger(level, shape, SMALL) for level in (6, 7)]
    counts = [
        len(crafted.build_longest_block(build_transfers(crafted)).bodies) for crafted in ledgers
    ]
    assert counts == [50, fitting]


def test_truncated_block_matches_block_built_from_same_transactions():
    crafted = CraftedLedger(7, AccountProfile(100, rows=PAYEE_ROWS), SMALL)
    ledger, bodies = crafted.ledger, crafted.fill_block(build_transfers(crafted))
    truncated = ledger.execute(ledger.link, ledger.time_ms, 0, bodies)
    assert (
        ledger.execute(ledger.link, ledger.time_ms, 0, bodies[: len(truncated.bodies)]) is truncated
    )


def test_transaction_above_block_budget_is_ordered_alone():
    crafted = CraftedLedger(
        7, AccountProfile(100, rows=PAYEE_ROWS), replace(SMALL, block_work_max=30)
    )
    assert len(crafted.build_longest_block(build_transfers(crafted)).bodies) == 1


@pytest.mark.parametrize(
    ("holders", "reason"), [(2, 0), (3, RejectReason.TOO_MANY_COUNTERS.number)]
)
def test_linking_customer_limits_number_of_merged_counters(holders, reason):
    crafted = CraftedLedger(7, AccountProfile(3, assets=64, counter_days=0), SMALL)
    fields = {"customer": b"c" * 32, "holders": tuple(sorted(crafted.accounts[:holders]))}
    ledger, link = crafted.ledger, crafted.sign(LinkCustomer, crafted.root, **fields)
    assert ledger.execute(ledger.link, ledger.time_ms, 0, [link]).changes.reasons == [reason]


@pytest.mark.parametrize(
    "shape", ["24 payee rules", pytest.param("24 payer rules", marks=pytest.mark.long)]
)
def test_transaction_size_is_bounded_by_its_cost(shape):
    crafted = CraftedLedger(NEWEST, AccountProfile(40, rows=SHAPES[shape].rows), SMALL)
    add_backlog(crafted)
    prepared = crafted.snapshot()
    for kind, builders in BUILDERS.items():
        for build in builders:
            crafted.restore(prepared)
            cost = crafted.build_longest_block(build(crafted)).measure()
            assert cost.size_bytes <= BYTES_PER_UNIT_MAX * cost.work, kind


@pytest.mark.parametrize("kind", [ChangePolicy, Resolve])
def test_block_at_largest_parameters_can_be_served(kind):
    largest = Parameters(block_transactions_max=4_096, block_work_max=1_000_000)
    crafted = CraftedLedger(7, AccountProfile(600, rows=PAYEE_ROWS), largest)
    block = crafted.build_longest_block(islice(BUILDERS[kind][0](crafted), 120))
    crafted.append_blocks(block.bodies)
    ledger, limit_bytes = crafted.ledger, bounds.FRAME_BYTES_MAX // 3
    assert (
        10
        < len(serve_block_range(ledger, ledger.height).blocks[0].bodies)
        == len(block.bodies)
        < 120
    )
    assert len(run_from(ledger, ledger.height)) < limit_bytes
    if kind is Resolve:
        assert 100_000 < len(encode_incoming_findings(ledger, ledger.height, 0)) < limit_bytes
