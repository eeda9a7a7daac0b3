"""Nothing from a later protocol level stops the SDK of the last release whose newest level is 6."""

import json
import subprocess
from pathlib import Path

import pytest

from localnet.releases import find_release_unavailable_reason, unpack_previous_release
from localnet.waiting import TIMEOUT_S
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.receipts import Cause, Outcome, Status
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions.codec import ALL_KIND_NAMES
from tests.e2e.releases.later_additions import SCENARIOS
from tests.e2e.releases.later_bank_changes import UNSTAGED_REASONS
from tests.networks import run_network

COMMIT = "9d94f64"
APP = Path(__file__).with_name("level_6_app.py")
RELEASED_KINDS = range(1, 24)
RELEASED_STATUSES = range(1, 6)
RELEASED_CAUSES = range(8)
RELEASED_REASONS = {
    *range(100, 111),
    *range(120, 123),
    *range(130, 138),
    *range(139, 142),
    *range(150, 159),
    *range(160, 171),
    *range(201, 211),
    *range(220, 233),
    *range(240, 251),
}
"""The numbers of the reasons in receipts that the release knows. Never extend these lists."""


def collect_names(outcome: Outcome) -> set[str]:
    reasons = {BY_NUMBER[outcome.reason].code} if outcome.reason else set()
    kind = ALL_KIND_NAMES[outcome.kind]
    return {kind, Status(outcome.status).name, Cause(outcome.cause).name, *reasons}


def test_every_feature_added_since_level_6_has_a_test_scenario() -> None:
    """If this fails, add a scene for the new type, reason, status or cause to `later_additions`."""
    reasons = [reason for reason in RejectReason if reason.on_ledger]
    assert {*SCENARIOS, *UNSTAGED_REASONS} == {
        *(name for number, name in ALL_KIND_NAMES.items() if number not in RELEASED_KINDS),
        *(reason.code for reason in reasons if reason.number not in RELEASED_REASONS),
        *(status.name for status in Status if status not in RELEASED_STATUSES),
        *(cause.name for cause in Cause if cause not in RELEASED_CAUSES),
    }


def test_level_6_sdk_tolerates_all_later_additions(tmp_path: Path) -> None:
    if obstacle := find_release_unavailable_reason(COMMIT):
        pytest.skip(obstacle)
    python = unpack_previous_release(tmp_path, COMMIT, "0.2.0")
    with run_network(tmp_path / "network", members=1) as network:
        network.start_books()
        root, payee = network.account("bank-a"), network.account("bank-b")
        customer = network.open_account("bank-a", network.signer("bank-a"))
        for account in (root, customer):
            network.fund(account, "50.00")
        with network.blocking_wallet("bank-a") as bank:
            outcomes = [
                scene(network, bank, customer).receipt.outcome for scene in SCENARIOS.values()
            ]
        for name, outcome in zip(SCENARIOS, outcomes, strict=True):
            assert name in collect_names(outcome)
        for account in (root, customer):
            network.fund(account, "3.00")
        wallets = network.folder / "wallets"
        task = {
            "network": str(network.folder),
            "keystore": str(wallets / "bank-a.keystore.json"),
            "password": (wallets / "bank-a.password").read_text().strip(),
            "token": network.token("bank-a"),
            "transactions": [[outcome.account.hex(), outcome.id.hex()] for outcome in outcomes],
            "accounts": [root.hex(), customer.hex()],
            "payee": payee.hex(),
            "last_amount": "3.00",
        }
        process = subprocess.run(
            [python, "-P", APP],
            input=json.dumps(task),
            capture_output=True,
            text=True,
            timeout=3 * TIMEOUT_S,
            check=False,
        )
        with network.blocking_wallet("bank-a") as bank:
            (client,) = bank.list_outdated_clients(NEWEST).clients
    assert process.returncode == 0, process.stderr
    report = json.loads(process.stdout)
    assert (report["newest"], report["level"], report["queued"]) == (6, NEWEST, 1)
    assert report["resolved"] == [
        ["Rejected" if outcome.reason else "Settled", outcome.reason, True] for outcome in outcomes
    ]
    assert report["sent"] == [
        ["Rejected", RejectReason.BLOCKED_BY_QUEUE.number, True],
        ["Rejected", RejectReason.INSUFFICIENT_FUNDS.number, True],
        ["Settled", 0, True],
        ["Settled", 0, True],
    ]
    for account in report["accounts"].values():
        assert account["incoming"] == [["50.00", "3.00"]] * 2
        assert account["closing"] == account["balance"] == "53.00"
    assert ["rejected", "BLOCKED_BY_QUEUE", "0.00"] in report["accounts"][root.hex()]["history"]
    assert (client.subject, client.level) == ("token:bank-a", None)
