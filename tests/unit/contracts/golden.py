"""A golden three-hour ledger history that must always execute to the same bytes.

It covers every transaction type and rejection reason that existed when it was recorded.
`python -m tests.unit.contracts.golden` prints it as JSON. Any difference from `golden_v1.json`
means that old blocks no longer replay. A release may add another file but must never change that
one.
"""

import json
import sys

from msgspec.structs import replace

from tallystick.contracts.state_machine import check_block, execute_block
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.network.wire.transactions import Transaction
from tests.unit.contracts.ledger import (
    BANK_A,
    BANK_B,
    CENTRAL_BANK,
    HOUR_MS,
    FakeLedger,
    fake_hash,
    make_witnesses,
)


def build_history() -> dict[str, list[dict[str, object]]]:
    """Return each block's outcomes and writes as hex, in execution order."""
    ledger = FakeLedger()
    opening_block = _execute_and_dump(ledger, *_opening_transactions(ledger))
    alice, bob = (
        account_id for account_id, account in ledger.accounts.items() if account.serial == 1
    )
    blocks = [opening_block, _execute_and_dump(ledger, *_issue_transactions(ledger, alice))]
    for hour in (0, 1, 25):
        ledger.time_ms += hour * HOUR_MS
        blocks.append(_execute_and_dump(ledger, *_payment_transactions(ledger, alice, bob)))
    return {"blocks": blocks}


def _opening_transactions(ledger: FakeLedger) -> list[Transaction]:
    return [
        ledger.opens(BANK_A, "a", ["alice", "alice-2"], threshold=2),
        ledger.opens(BANK_B, "b", ["bob"]),
        ledger.opens(BANK_B, "mallory", ["bob"]),
        replace(ledger.opens(BANK_B, "b", ["bob"], tier=0), id=fake_hash("id", 2)),
    ]


def _issue_transactions(ledger: FakeLedger, alice: bytes) -> list[Transaction]:
    return [
        ledger.build_issue(alice, 5_000),
        ledger.build_issue(alice, 7_000, "EUR"),
        ledger.build_issue(ledger.root(CENTRAL_BANK), 999_999),
        ledger.build_issue(alice, 1, "GBP"),
        ledger.build_issue(alice, 1, issuer=BANK_A, signer="a"),
        ledger.build_issue(fake_hash("nobody")[:20], 1),
    ]


def _payment_transactions(ledger: FakeLedger, alice: bytes, bob: bytes) -> list[Transaction]:
    both_keys = ("alice", "alice-2")
    first = ledger.pays(alice, bob, 500, *both_keys)
    return [
        first,
        ledger.pays(alice, bob, 501, *both_keys),
        ledger.pays(alice, bob, 450, *both_keys),
        ledger.pays(alice, bob, 51, *both_keys),
        ledger.pays(alice, bob, 4_000, *both_keys, asset="EUR"),
        ledger.pays(alice, bob, 5_001, *both_keys, asset="EUR"),
        ledger.pays(bob, ledger.root(BANK_B), 20, "bob"),
        ledger.pays(bob, alice, 1, "bob", asset="GBP"),
        ledger.pays(bob, bob, 1, "bob"),
        ledger.pays(bob, fake_hash("nobody")[:20], 1, "bob"),
        ledger.pays(fake_hash("nobody")[:20], bob, 1, "bob"),
        replace(ledger.pays(bob, alice, 1, "bob"), witnesses=make_witnesses("mallory")),
        ledger.pays(alice, bob, 2, *both_keys, payment_id=first.id),
        ledger.pays(alice, bob, 2, *both_keys, settle_by_ms=ledger.time_ms - 1),
        ledger.pays(ledger.root(BANK_B), bob, 400_000, "b", asset="EUR"),
    ]


def _execute_and_dump(ledger: FakeLedger, *transactions: Transaction) -> dict[str, object]:
    block = ledger.block(*transactions)
    error = check_block(ledger, block)
    if error is not None:
        raise AssertionError(error)
    result = execute_block(ledger, block)
    ledger.keep(result)
    outcomes = [OUTCOME.decode(leaf) for leaf in result.outcomes]
    ledger.height = block.height
    return {
        "outcomes": [leaf.hex() for leaf in result.outcomes],
        "decisions": [[outcome.status, outcome.reason] for outcome in outcomes],
        "accounts": {
            account_id.hex(): account.encode().hex()
            for account_id, account in result.accounts.items()
        },
        "records": {key.hex(): value.hex() for key, value in result.records.items()},
        "taken": {key.hex(): value.hex() for key, value in result.used_ids.items()},
        "refused": [body.hex() for body in result.rejected_without_id],
        "consumed": {str(start): entries.hex() for start, entries in result.replay_entries.items()},
    }


if __name__ == "__main__":
    json.dump(build_history(), sys.stdout, indent=1)
