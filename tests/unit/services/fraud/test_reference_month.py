"""The reference month is frozen, has its stated shares, and does not leak its labels."""

import hashlib
from collections import Counter

import pytest

from tallystick.services.fraud.reference_month import generate_month, write_csv

CSV_SHA256 = "042fd216483a3946db27cf2a18d6cc47e367fcea93cdbe145e068fedb93a5059"
DAY_MS = 86_400_000


@pytest.fixture(scope="module")
def month():
    return generate_month()


def test_default_month_checksum_is_stable(month, tmp_path):
    write_csv(month, tmp_path / "month.csv")
    content = (tmp_path / "month.csv").read_bytes()
    assert content.startswith(
        b"time,id,payer,payee,payer_bank,payee_bank,payer_kind,payee_kind,"
        b"amount,currency,label,pattern,case\n"
    )
    assert hashlib.sha256(content).hexdigest() == CSV_SHA256


def test_month_has_documented_size_and_shares(month):
    assert len(month.accounts) == pytest.approx(2000, rel=0.05)
    assert len({account.bank for account in month.accounts}) == 4
    assert month.test_start_ms - month.warm_up_start_ms == 60 * DAY_MS
    assert month.test_end_ms - month.test_start_ms == 30 * DAY_MS
    assert month.warm_up[-1].time_ms < month.test_start_ms <= month.test[0].time_ms
    assert not any(payment.is_fraud for payment in month.warm_up)
    assert len(month.test) == pytest.approx(50_000, rel=0.05)
    fraud = [payment for payment in month.test if payment.is_fraud]
    assert len(fraud) / len(month.test) == pytest.approx(0.006, abs=0.00005)
    cases = Counter(pattern for pattern, _ in {(item.pattern, item.case) for item in fraud})
    assert len(cases) == 8
    assert min(cases.values()) >= 3
    assert all(
        800_000 <= item.amount_minor < 1_000_000 for item in fraud if item.pattern == "structuring"
    )


def test_payments_are_ordered_funded_and_between_open_accounts(month):
    balances = {account.id: account.opening_balance_minor for account in month.accounts}
    opened_ms = {account.id: account.opened_ms for account in month.accounts}
    previous_ms = month.warm_up_start_ms
    for payment in month.payments:
        assert previous_ms <= payment.time_ms < month.test_end_ms
        assert max(opened_ms[payment.payer], opened_ms[payment.payee]) < payment.time_ms
        assert payment.payer != payment.payee
        assert 0 < payment.amount_minor <= balances[payment.payer]
        balances[payment.payer] -= payment.amount_minor
        balances[payment.payee] += payment.amount_minor
        previous_ms = payment.time_ms


@pytest.mark.parametrize(
    ("group_of", "fraud_share_max"),
    [
        pytest.param(lambda p: p.amount_minor.bit_length(), 0.1, id="magnitude"),
        pytest.param(lambda p: min(p.amount_minor // 100_000, 10), 0.2, id="thousands"),
        pytest.param(lambda p: p.amount_minor % 5000 == 0, 0.1, id="round amount"),
        pytest.param(lambda p: p.time_ms % DAY_MS // 3_600_000, 0.03, id="hour"),
        pytest.param(lambda p: p.time_ms // DAY_MS, 0.03, id="day"),
    ],
)
def test_amount_and_time_alone_do_not_predict_fraud(month, group_of, fraud_share_max):
    totals = Counter(map(group_of, month.test))
    fraud = Counter(group_of(payment) for payment in month.test if payment.is_fraud)
    assert max(count / totals[group] for group, count in fraud.items()) < fraud_share_max


def test_small_month_is_deterministic_per_seed():
    small = generate_month(seed=2, scale=0.05)
    assert small == generate_month(seed=2, scale=0.05)
    assert small != generate_month(seed=3, scale=0.05)
    assert len(small.accounts) == pytest.approx(100, rel=0.25)
    share = sum(payment.is_fraud for payment in small.test) / len(small.test)
    assert share == pytest.approx(0.006, abs=0.0005)


@pytest.mark.parametrize("scale", [0.049, 1.01, float("nan")])
def test_out_of_range_scale_is_refused(scale):
    with pytest.raises(ValueError, match="scale must be between"):
        generate_month(scale=scale)
