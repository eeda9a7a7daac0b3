"""The JavaScript verifier accepts and describes the receipts of changes of banks and assets."""

from pathlib import Path

from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.services.database.blocks.receipts import build_receipt_at
from tallystick.services.sql.connections import open_database
from tests.books.ledgers import load_books
from tests.books.member_banks import ELM, ELM_NAME, key_fields, shared_bank_scenario
from tests.verifier.js_verifier import JsVerifier, encode_base64, genesis_request


async def test_receipts_verify_and_name_the_change(js_verifier: JsVerifier, tmp_path: Path) -> None:
    scenario = shared_bank_scenario()
    expected_rows = {
        "admit-elm": {
            "action": "admit the bank",
            "bank": f"{ELM_NAME} (participant {ELM})",
            "root keys (1 of 1 must sign)": key_fields(ELM)["keys"][0].hex(),
        },
        "suspend-alder": {"action": "suspend the bank", "bank": "participant 2"},
        "fir-left": {"action": "remove the bank permanently"},
        "recover-elm": {"action": "install the proposed root keys"},
        "appoint": {"endorser": scenario.alice.account.hex()},
        "asset": {"issuer": f"participant {ELM}", "supply cap": "9000000.00 USD"},
    }
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    await load_books(database, scenario.fake_ledger)
    files = [
        receipt_to_bytes(await database.read(build_receipt_at, scenario.places[name]))
        for name in expected_rows
    ]
    await database.close()
    genesis = genesis_to_json(scenario.fake_ledger.genesis)
    assert all(result["ok"] for result in js_verifier.verify_files(genesis, files))
    requests = [{"describe": encode_base64(file)} for file in files]
    _, *descriptions = js_verifier.ask([genesis_request(genesis), *requests])
    for rows, expected in zip(descriptions, expected_rows.values(), strict=True):
        assert {label: text for label, text in rows if label in expected} == expected
