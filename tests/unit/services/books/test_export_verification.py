"""An exported case verifies only with the amounts that its receipts prove."""

import json
from collections.abc import Iterator
from hashlib import sha256

import pytest

from tallystick.network.wire.genesis import genesis_hash
from tallystick.services.books.cases.export_verification import receipt_file, verify_export
from tests.books.settlement import settlement_town
from tests.books.stage import BooksStage


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BooksStage]:
    with BooksStage(tmp_path_factory.mktemp("books"), settlement_town().town) as stage:
        yield stage


def verifies(stage: BooksStage, name: str, **changes: object) -> bool:
    """Return whether a case with the named payment, changed as given, passes verification."""
    place, genesis = str(settlement_town().places[name]), stage.town.genesis
    payment = stage.get(f"/v1/payments/{place}", stage.supervisor).document | changes
    receipt = stage.get(f"/v1/receipts/{place}", stage.supervisor).body
    files = {
        "case.json": json.dumps({"alerts": [], "payments": [payment]}).encode(),
        receipt_file(place): receipt,
    }
    hashes = {file: sha256(content).hexdigest() for file, content in files.items()}
    manifest = {"format": 1, "network": genesis_hash(genesis).hex(), "case": 1, "files": hashes}
    return verify_export(files | {"manifest.json": json.dumps(manifest).encode()}, genesis).ok


@pytest.mark.parametrize(
    "name", ["split", "authorized", "captured", "voided", "matched", "second_side", "hit"]
)
def test_honest_payment_verifies(stage, name):
    assert verifies(stage, name)


def test_partial_capture_does_not_verify_with_authorized_amount(stage):
    assert not verifies(stage, "captured", amount_minor="12000")


def test_deal_leg_does_not_verify_with_amount_of_other_side(stage):
    ledger = settlement_town()
    other_leg = {
        "payer": {"account": ledger.carol.account.hex()},
        "payee": {"account": ledger.alice.account.hex()},
        "asset": "EUR",
    }
    assert not verifies(stage, "matched", **other_leg, amount_minor="5500")
