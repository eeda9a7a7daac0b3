"""Tests that verifying an account statement detects both false and omitted entries."""

from random import Random

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.receipts import Receipt, Status
from tallystick.network.proofs.statement_file import (
    STATEMENT_BYTES_MAX,
    AssetTotals,
    ProvenStatement,
    compute_asset_totals,
    statement_from_bytes,
    statement_to_bytes,
)
from tallystick.network.proofs.statement_verifier import RECORD_INTERVAL_MS_MAX, verify_statement
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tests.unit.network.proofs.sample_statement import get_fixture, get_settled_receipts, statement


def get_failed_check(statement: ProvenStatement) -> tuple[str, str]:
    """Return the name and message of the check that fails."""
    verdict = verify_statement(statement, get_fixture().fake_ledger.genesis)
    assert not verdict.ok
    assert (verdict.exit_code, verdict.height) == (1, None)
    failed = verdict.failed
    assert failed is not None
    return failed.name, failed.sentence


def test_complete_statement_verifies_against_genesis() -> None:
    verdict = verify_statement(statement(), get_fixture().fake_ledger.genesis)
    assert verdict.ok, verdict
    assert [check.name for check in verdict.checks] == [
        "form",
        "records",
        "period",
        "payments",
        "balances",
        "hours",
        "waits",
        "complete",
    ]
    assert (verdict.exit_code, verdict.height) == (0, len(get_fixture().fake_ledger.blocks))
    assert "did not settle are not listed" in verdict.checks[-1].sentence
    assert len(statement().epochs) == 2


def test_statement_must_carry_exactly_needed_epoch_changes() -> None:
    complete = statement()
    proof = replace(complete.records[-1].block, epochs=complete.epochs)
    duplicated = replace(
        complete, records=(*complete.records[:-1], replace(complete.records[-1], block=proof))
    )
    for invalid in (replace(complete, epochs=complete.epochs[:1]), duplicated):
        check_name, message = get_failed_check(invalid)
        assert (check_name, "validator set changes" in message) == ("records", True)


def test_totals_match_account_balances() -> None:
    ledger, alice = get_fixture().fake_ledger, get_fixture().alice
    totals = {
        asset_totals.asset: asset_totals for asset_totals in compute_asset_totals(statement())
    }
    assert totals.keys() == {"EUR", "USD"}
    for code, asset_totals in totals.items():
        assert (asset_totals.opening_minor, asset_totals.closing_minor) == (
            0,
            ledger.balance(alice, code),
        )
        assert (
            asset_totals.opening_minor + asset_totals.in_minor - asset_totals.out_minor
            == asset_totals.closing_minor
        )
    assert isinstance(totals["USD"], AssetTotals)
    assert totals["USD"].in_minor > 10_000_00


def test_omitting_any_payment_is_detected() -> None:
    receipts = list(get_settled_receipts())
    for index in range(len(receipts)):
        check_name, message = get_failed_check(statement(receipts[:index] + receipts[index + 1 :]))
        assert (check_name, "missing" in message) == ("balances", True)


def test_omitting_offsetting_payments_is_detected() -> None:
    """The balances still match, but the account's outgoing total for that hour does not."""
    receipts, pair_count = list(get_settled_receipts()), 0
    record_heights = [record.block.header.height for record in get_fixture().records]
    pairs: dict[tuple[int, str, int], dict[bool, Receipt]] = {}
    for receipt in receipts:
        payment = decode(receipt.transaction)
        part = sum(height < receipt.outcome.height for height in record_heights)
        key = part, payment.asset, payment.amount_minor  # type: ignore[union-attr]
        pair = pairs.setdefault(key, {})
        pair[payment.account == get_fixture().alice.account] = receipt
        if len(pair) == 2:
            pair_count += 1
            check_name, message = get_failed_check(
                statement([candidate for candidate in receipts if candidate not in pair.values()])
            )
            assert (check_name, "cancel" in message) == ("hours", True)
    assert pair_count > 5


def test_omitting_random_subset_is_detected() -> None:
    rng, receipts = Random(11), list(get_settled_receipts())
    for _ in range(40):
        listed = [receipt for receipt in receipts if rng.random() < 0.7]
        if listed != receipts:
            assert get_failed_check(statement(listed))[0] in {"balances", "hours"}


def test_duplicate_or_reordered_payments_are_rejected() -> None:
    first, second, *rest = get_settled_receipts()
    for listed in ([first, first, second, *rest], [second, first, *rest]):
        check_name, message = get_failed_check(statement(listed))
        assert (check_name, "order" in message) == ("payments", True)


def test_unsettled_or_unrelated_receipts_are_rejected() -> None:
    receipts = list(get_settled_receipts())
    rejected_receipt = get_fixture().find_receipts(
        lambda candidate: candidate.outcome.status != Status.SETTLED
    )[0]
    open_receipt = get_fixture().find_receipts(lambda candidate: bool(candidate.outcome.opened))[-1]
    bob_receipt = next(
        receipt for receipt in get_settled_receipts("bob") if receipt not in receipts
    )
    for extra, expected in (
        (rejected_receipt, "did not settle"),
        (open_receipt, "does not affect this account"),
        (bob_receipt, "does not affect this account"),
    ):
        listed = sorted(
            [*receipts, extra],
            key=lambda candidate: (candidate.outcome.height, candidate.outcome.index),
        )
        check_name, message = get_failed_check(statement(listed))
        assert (check_name, expected in message) == ("payments", True), message


def test_statement_of_nonexistent_account_fails() -> None:
    first = statement().records[0]
    assert first.value is None
    early_records = [get_fixture().records[0], get_fixture().records[0]]
    assert get_failed_check(statement((), early_records)) == (
        "records",
        "the account does not exist",
    )


def test_records_must_be_ordered_and_within_24_hours() -> None:
    records = get_fixture().records
    sparse_records = [records[0], *records[4:]]
    apart_ms = sparse_records[1].block.header.time_ms - sparse_records[0].block.header.time_ms
    assert apart_ms > RECORD_INTERVAL_MS_MAX
    check_name, message = get_failed_check(statement(records=sparse_records))
    assert (check_name, "24 hours" in message) == ("period", True)
    check_name, message = get_failed_check(
        statement(records=[records[1], records[0], *records[2:]])
    )
    assert (check_name, "order" in message) == ("period", True)


def test_unknown_payment_type_requires_newer_release(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    unknown_raw = get_settled_receipts()[1].transaction
    monkeypatch.setattr(
        "tallystick.network.proofs.statement_verifier.unknown_kind_number",
        lambda raw: 127 if raw == unknown_raw else None,
    )
    check_name, message = get_failed_check(statement())
    assert (check_name, "requires a newer release" in message) == ("payments", True)


def test_payment_after_last_record_is_rejected() -> None:
    check_name, message = get_failed_check(statement(records=get_fixture().records[:-1]))
    assert (check_name, "later than the last record" in message) == ("payments", True)


def test_statement_fails_on_other_network() -> None:
    other_genesis = replace(get_fixture().fake_ledger.genesis, name="another town")
    verdict = verify_statement(statement(), other_genesis)
    assert verdict.failed is not None
    assert (verdict.ok, verdict.failed.name) == (False, "records")


def test_tampered_balance_record_is_rejected() -> None:
    last = get_fixture().records[-1]
    assert last.value is not None
    forged = replace(last, value=last.value[:-1] + bytes([last.value[-1] ^ 1]))
    check_name, message = get_failed_check(statement(records=[*get_fixture().records[:-1], forged]))
    assert (check_name, "proof of this record does not match" in message) == ("records", True)


def test_statement_file_has_one_canonical_form() -> None:
    data = statement_to_bytes(statement())
    assert statement_from_bytes(data) == statement()
    for variant, reason in (
        (data.replace(b'"version": 1', b'"version": 2'), RejectReason.MALFORMED),
        (data.replace(b'"version"', b'"other": 1, "version"'), RejectReason.MALFORMED),
        (data.replace(b'"account"', b'"acc\\u006funt"'), RejectReason.NON_CANONICAL),
        (data[:-9], RejectReason.MALFORMED),
        (b" " * (STATEMENT_BYTES_MAX + 1), RejectReason.OVERSIZED),
    ):
        with pytest.raises(Refused) as caught:
            statement_from_bytes(variant)
        assert caught.value.reason is reason


def test_changing_file_digits_fails_verification() -> None:
    rng = Random(3)
    first_day = [
        receipt
        for receipt in get_settled_receipts()
        if receipt.outcome.height <= get_fixture().records[1].block.header.height
    ]
    data = statement_to_bytes(statement(first_day, get_fixture().records[:2]))
    assert verify_statement(statement_from_bytes(data), get_fixture().fake_ledger.genesis).ok
    for offset in rng.sample(
        [offset for offset, byte in enumerate(data) if byte in b"0123456789"], 60
    ):
        digit = rng.choice([candidate for candidate in b"0123456789" if candidate != data[offset]])
        tampered = data[:offset] + bytes([digit]) + data[offset + 1 :]
        try:
            verdict = verify_statement(
                statement_from_bytes(tampered), get_fixture().fake_ledger.genesis
            )
        except Refused:
            continue
        assert not verdict.ok
