"""Tests for the AMLSim benchmark, using a synthetic sample with the same label leak: every payment
between flagged accounts is small.
"""

import io
import tarfile
from pathlib import Path
from random import Random

import pytest

from benches import amlsim
from benches.amlsim_file import STEP_MS, once_a_pair, payments_in, with_shuffled_amounts
from tallystick.network.wire.errors import OperationalError
from tallystick.services.fraud.evaluation import by_amount
from tallystick.services.fraud.evaluation_views import own_bank

HEAD = "sourceNodeId,targetNodeId,value,time\n"
NODES = "nodeid,isFraud,init_balance,fraudStep\n" + "".join(
    f"{node},{int(node < 40)},100.00,-1\n" for node in range(400)
)


def sample(folder: Path, transactions: str | None) -> Path:
    path = folder / "sample.tgz"
    with tarfile.open(path, "w:gz") as archive:
        for name, text in (("nodes.csv", NODES), ("transactions.csv", transactions)):
            if text is not None:
                entry = tarfile.TarInfo(f"sample/{name}")
                entry.size = len(text.encode())
                archive.addfile(entry, io.BytesIO(text.encode()))
    return path


def leaking(count: int) -> str:
    dice, lines = Random(1), [HEAD]
    for at in range(count):
        is_fraud = dice.random() < 0.1
        payer, payee = dice.sample(range(40) if is_fraud else range(40, 400), 2)
        value = dice.randint(5, 80) if is_fraud else dice.randint(100, 599)
        lines.append(f"{payer},{payee},{value}.5,{at // 50 + 1}\n")
    return "".join(lines)


def test_a_payment_is_fraud_if_both_accounts_are_marked_and_a_step_is_a_day(tmp_path: Path) -> None:
    lines = "1,2,123.4,3\r\n1,50,0.07,1\r\n7,7,5,2\r\n50,2,123,2\r\n"
    payments, marked = payments_in(sample(tmp_path, "\ufeff" + HEAD + lines))
    first_ms = payments[0].payment.time_ms
    assert [(each.payment.time_ms - first_ms, each.payment.amount_minor, each.is_fraud) for each in payments] == [
        (0, 7, False), (STEP_MS, 123_00, False), (2 * STEP_MS, 123_40, True),
    ]  # fmt: skip
    assert len(marked) == 40


def test_what_is_judged_is_later_than_what_is_learned_and_shares_no_account_with_it(
    tmp_path: Path,
) -> None:
    payments, _ = payments_in(sample(tmp_path, leaking(600)))
    for learn, judged in amlsim.folds(payments, own_bank):
        assert max(each.time_ms for each, _ in learn) < min(each.time_ms for each, _ in judged)
        before, after = (
            {one for each, payee in part for one in (each.payer, payee)} for part in (learn, judged)
        )
        assert not before & after


def test_shuffling_changes_nothing_but_which_payment_has_which_amount(tmp_path: Path) -> None:
    payments, _ = payments_in(sample(tmp_path, leaking(100)))
    shuffled = with_shuffled_amounts(payments)
    before, after = ([each.payment.amount_minor for each in some] for some in (payments, shuffled))
    assert before != after
    assert sorted(before) == sorted(after)
    assert [(each.payment.payer, each.pattern) for each in shuffled] == [(each.payment.payer, each.pattern) for each in payments]  # fmt: skip


def test_of_each_pair_the_first_payment_stays(tmp_path: Path) -> None:
    payments, _ = payments_in(sample(tmp_path, HEAD + "1,2,5,1\n2,1,6,2\n1,2,7,3\n"))
    assert once_a_pair(payments) == payments[:2]


def test_the_smallest_amount_finds_fraud_with_the_leak_and_not_without(tmp_path: Path) -> None:
    payments, marked = payments_in(sample(tmp_path, leaking(3_000)))
    rows = list(amlsim.rows_of(payments, marked, by_amount, lambda _: by_amount))
    assert len(rows) == 3 * 2 * 6
    assert amlsim.table({"payments": 3_000, "rows": rows}).row_count == len(rows) + 3
    for row in rows:
        if row["ranked_by"] == "smallest amount" and row["data"] == "as it is":
            assert row["found"] == row["alerts"] > 0
            assert row["named_marked"] == row["named"] > 0
        elif row["ranked_by"] == "smallest amount":
            assert row["found"] <= row["alerts"] / 2


@pytest.mark.parametrize(
    ("transactions", "sentence"),
    [
        (None, "does not contain transactions.csv"),
        (HEAD, "contains no payments"),
        (HEAD + "1,2,3\n", "line 2 of transactions.csv has no time"),
        (HEAD + "1,2,1e3,1\n", "'1e3' is not an amount"),
    ],
)
def test_what_is_wrong_with_a_sample_is_named(
    tmp_path: Path, transactions: str | None, sentence: str
) -> None:
    with pytest.raises(OperationalError, match=sentence):
        payments_in(sample(tmp_path, transactions))


def test_a_file_that_is_missing_or_cut_off_ends_the_bench_with_a_sentence(tmp_path: Path) -> None:
    with pytest.raises(SystemExit, match="No such file"):
        amlsim.main([str(tmp_path / "nothing.tgz")])
    path = sample(tmp_path, leaking(500))
    path.write_bytes(path.read_bytes()[:-1_000])
    with pytest.raises(SystemExit, match="not a tar file, or is truncated"):
        amlsim.main([str(path)])
