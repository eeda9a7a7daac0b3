"""An idle fraud service makes no queries between its fallback polls."""

from tallystick.services.fraud.late_results import LateResults
from tallystick.services.fraud.score_recorder import ResultBuffer
from tallystick.services.fraud.screening.enforcement import HitEnforcement
from tallystick.services.fraud.stream_scorer import ScoringStream
from tests.books.changes import check_loops_are_idle
from tests.unit.services.fraud.screening.assessment_bank import env

__all__ = ["env"]  # fixtures


async def test_empty_blocks_and_lease_renewals_wake_no_loop(env, monkeypatch):
    bank, account = env.bank, env.attester.account

    async def index_empty_block():
        env.fake_ledger.seal()
        await bank.index_new_blocks()

    stream = ScoringStream(bank.books, env.scorer, ResultBuffer(-1, 7_500, bank.vault))
    loops = (
        stream.run(),
        bank.background.run(),  # which has four watches
        bank.background.follow_lists(),
        HitEnforcement(bank.screener, account, None).run(),
        LateResults(bank.screener, env.handler, env.monitor, account, None).run(),
    )
    await check_loops_are_idle(bank.database, loops, 8, index_empty_block, monkeypatch)
