"""Receipts, statements and non-inclusion proofs of the transactions from protocol level 4 on."""

from itertools import combinations
from typing import Any

import msgspec
import pytest

from tallystick.network.proofs.json_format import (
    absence_from_bytes,
    absence_to_bytes,
    receipt_from_document,
    receipt_to_document,
    transaction_to_document,
)
from tallystick.network.proofs.non_inclusion import verify_absence
from tallystick.network.proofs.receipts import Status
from tallystick.network.proofs.statement_file import (
    build_statement,
    compute_asset_totals,
)
from tallystick.network.proofs.statement_verifier import check_statement
from tallystick.network.proofs.verifier import Verifier, verify_receipt
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import KINDS
from tests.unit.network.proofs.offsetting_ledger import get_offsetting_ledger
from vectors.examples import ExampleNetwork, example_transactions
from vectors.instructions import ExampleTransactions, build_valid_receipts
from vectors.non_inclusion import example_entries, make_closed_window_state
from vectors.receipts import ReceiptBuilder

NETWORK = ExampleNetwork()
CAST = ExampleTransactions(NETWORK)
RECEIPTS = build_valid_receipts(ReceiptBuilder(NETWORK))
BANK_A, BANK_B = NETWORK.account(2), NETWORK.account(3)


def test_published_vectors_cover_every_transaction_kind() -> None:
    assert {
        type(transaction)
        for transaction in (*example_transactions(NETWORK), *CAST.list_one_per_kind())
    } == set(KINDS)


@pytest.mark.parametrize(
    ("name", "expected", "fails"),
    [
        ("a split", {"payee": CAST.seller, "amount": "90.00"}, None),
        ("a split", {"payee": BANK_B, "amount": "10.00", "payer": BANK_A, "asset": "USD"}, None),
        ("a split", {"payee": BANK_B, "amount": "90.00"}, "amount"),
        ("a split", {"amount": "100.00"}, "amount"),
        ("a split", {"payee": BANK_A}, "payee"),
        ("a partial capture", {"payee": CAST.seller, "amount": "95.00"}, None),
        ("a partial capture", {"payee": CAST.seller, "amount": "120.00"}, "amount"),
        ("the transaction that captures", {"amount": "95.00"}, "amount"),
        ("the first side of a settled deal", {"payee": BANK_B, "amount": "998500.00"}, None),
        ("the second side of a settled deal", {"payee": BANK_A, "asset": "BOND27"}, "payee"),
        ("a seizure", {"payer": CAST.customer, "amount": "500.00"}, None),
        ("a seizure", {"payer": BANK_A}, "payer"),
        ("a netted payment", {"amount": "120.00"}, None),
        ("an authorization", {"payee": CAST.seller}, "settled"),
        ("a committed side", {"payee": BANK_B}, "settled"),
        ("a queued payment", {"payee": CAST.seller}, "settled"),
    ],
)
def test_expected_values_must_match_one_paid_leg(
    name: str, expected: dict[str, Any], fails: str | None
) -> None:
    verdict = verify_receipt(RECEIPTS[name], NETWORK.genesis, **expected)
    assert (verdict.failed and verdict.failed.name) == fails
    assert fails or str(verdict.amount) == expected["amount"]


def test_verification_result_lists_all_legs_and_is_falsy_while_pending() -> None:
    split = verify_receipt(RECEIPTS["a split"], NETWORK.genesis)
    assert (split.payment, [leg.amount_minor for leg in split.legs]) == (None, [9_000, 1_000])
    side = verify_receipt(RECEIPTS["a committed side"], NETWORK.genesis)
    assert [leg.asset for leg in (*side.legs, *side.counterparty_legs)] == ["USD", "BOND27"]
    assert (side.ok, bool(side), side.exit_code) == (True, False, 3)


def test_receipt_files_use_numbers_for_new_kinds_and_reasons() -> None:
    document = receipt_to_document(RECEIPTS["a split over a limit"])
    assert (document["transaction"]["kind"], document["outcome"]["reason"]) == (18, 202)
    for overrides in (
        {"transaction": transaction_to_document(CAST.split)},
        {"outcome": document["outcome"] | {"reason": "LIMIT_EXCEEDED"}},
    ):
        with pytest.raises(Refused, match="unknown"):
            receipt_from_document(document | overrides)


def test_non_inclusion_proof_is_bound_to_its_transaction() -> None:
    closed_state = make_closed_window_state(NETWORK, example_entries(NETWORK))
    proofs = [
        absence_from_bytes(absence_to_bytes(closed_state.prove_absence(transaction)))
        for transaction in CAST.list_one_per_kind()
    ]
    assert all(verify_absence(proof, NETWORK.genesis).ok for proof in proofs)
    swapped = msgspec.structs.replace(proofs[0], transaction=proofs[1].transaction)
    assert verify_absence(swapped, NETWORK.genesis).checks[-1].name == "identity"


@pytest.mark.parametrize(
    ("name", "count", "usd"),
    [
        ("alice", 12, (200_00, 200_00)),
        ("shop", 5, (150_00, 0)),
        ("central", 2, (50_00, 50_00)),
        ("alder", 3, (50_00, 50_00)),
    ],
)
def test_statement_verifies_and_detects_omitted_entries(
    name: str, count: int, usd: tuple[int, int]
) -> None:
    holder, verifier = (
        get_offsetting_ledger().holders[name],
        Verifier(get_offsetting_ledger().scenario.fake_ledger.genesis),
    )
    records, receipts = (
        [get_offsetting_ledger().opening[name], get_offsetting_ledger().record(holder)],
        list(get_offsetting_ledger().iter_receipts(holder)),
    )
    statement = build_statement(holder.account, records, receipts)
    assert check_statement(verifier, statement).failed is None
    totals = compute_asset_totals(statement)[-1]
    assert (len(receipts), totals.in_minor, totals.out_minor) == (count, *usd)
    assert receipts[-1].outcome.status == Status.SETTLED
    for omitted in (*combinations(receipts, 1), *combinations(receipts, 2)):
        remaining = [receipt for receipt in receipts if receipt not in omitted]
        verdict = check_statement(verifier, build_statement(holder.account, records, remaining))
        assert verdict.checks[-1].name in ("balances", "hours", "waits")
