"""The benchmark of an aged bank sends valid payments, and compares sizes with their targets."""

from random import Random

from benches.bank_age import population, tables
from benches.bank_age.main import JOBS
from tallystick.network.iso20022.messages import read


def test_invented_payments_are_valid_with_each_bank():
    customer = population.build_person(population.AGED, 0)
    for bank in population.PEER, population.FORMER_PEER:
        order = population.build_order(Random(1), customer, population.build_person(bank, 7), True)
        (message,) = read([population.render_payment(order)])
        assert (message.faults, message.content.amount.minor) == ((), order.amount_minor)


def test_targets_compare_the_largest_bank_with_the_smallest():
    runs = {
        size: {
            "failover": {"next payment": {"seconds": seconds}},
            "pages": {"/": {"cpu_ms": 100 * seconds}, "/issue": {"status": 403}},
        }
        for size, seconds in {0: 2, 10: 9, 100: 4}.items()
    }
    assert runs[0].keys() <= JOBS.keys()
    _, targets = tables.build_tables({"sqlite": runs}).renderables
    assert list(targets.columns[1].cells) == ["2.00", "400.00"]
    assert [row.style for row in targets.rows] == ["red", "red"]
