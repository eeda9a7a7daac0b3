"""Pins the work of an enforcement round. It runs twice a second while a payment is pending."""

from sqlalchemy import Engine, event

from tests.books.hit_bank import open_hit_bank
from tests.work_counts import count_work


def test_round_for_paused_payment_makes_eight_reads_and_builds_no_statement(tmp_path):
    with open_hit_bank(tmp_path) as bank:
        payer = bank.customer()
        bank.authorize(payer, bank.scenario.shop, 5_00)
        bank.name(payer, "Brannoc Ystrevel")
        bank.publish("YSTREVEL, Brannoc")
        bank.enforce()

        def run_round():
            statements = []

            def record(_connection, statement, *_):
                statements.append(statement)

            bank.fake_ledger.seal()
            bank.harness.index_new_blocks()
            event.listen(Engine, "before_execute", record)
            try:
                with count_work(bank.harness.database) as work:
                    assert not bank.harness.run(bank.enforcement.run_round())
            finally:
                event.remove(Engine, "before_execute", record)
            return statements, work

        (first, _), (second, work) = run_round(), run_round()
    assert work.counts["reads"] == 8, work.describe()
    assert [str(statement) for statement in set(second) - set(first)] == []
