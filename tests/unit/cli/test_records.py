"""Tests for the commands that fetch and verify state records from a real node: an account, an
asset, the AML rules and a nonexistent account.
"""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from localnet.waiting import wait_until
from tallystick.__main__ import app
from tallystick.network.proofs.state_records import (
    ProvenRecord,
    parse_record_name,
    record_from_bytes,
    record_to_bytes,
    verify_record,
)
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, Parameters, genesis_from_json
from tests.security.raw_client import Reply
from tests.security.real_node import RealNetwork

MISSING_ACCOUNT = "account/" + "77" * 20


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealNetwork]:
    folder = tmp_path_factory.mktemp("records")
    with RealNetwork(folder, Parameters(idle_block_ms=50)) as running:
        wait_until(lambda: request_record(running, "rules").status == 200)
        yield running


def request_record(network: RealNetwork, name: str, role: str = "regulator") -> Reply:
    token = (network.folder / "tokens" / f"{role}.jwt").read_text()
    return network.edge.call("GET", f"/v1/records?name={name}", token=token)


def read_genesis(network: RealNetwork) -> Genesis:
    return genesis_from_json((network.folder / "genesis.json").read_bytes())


def root_account_record_name(network: RealNetwork, bank: int) -> str:
    participants = json.loads((network.folder / "network.json").read_text())["participants"]
    roots = {participant["id"]: participant["root_account"] for participant in participants}
    return f"account/{roots[bank]}"


def fetch_record(network: RealNetwork, name: str) -> ProvenRecord:
    return record_from_bytes(request_record(network, name).body)


def test_existing_and_missing_records_verify_against_genesis(network: RealNetwork) -> None:
    genesis = read_genesis(network)
    for name in (
        root_account_record_name(network, 2),
        "asset/USD",
        "rules",
        "members",
        MISSING_ACCOUNT,
        "asset/GBP",
    ):
        record = fetch_record(network, name)
        assert verify_record(record, genesis).ok, name
        assert record.key == parse_record_name(name)
        assert (record.value is None) == (name in {MISSING_ACCOUNT, "asset/GBP"})


def test_tampered_record_fails_verification(network: RealNetwork) -> None:
    genesis = read_genesis(network)
    rules, missing = fetch_record(network, "rules"), fetch_record(network, MISSING_ACCOUNT)
    for forged in (
        replace(rules, value=None),
        replace(rules, key=b"members"),
        replace(rules, value=(rules.value or b"")[:-1]),
        replace(rules, blind=b"\x01" * 32),
        replace(missing, value=b"\x01"),
        replace(missing, key=rules.key),
    ):
        assert not verify_record(forged, genesis).ok


def test_flipped_byte_in_record_file_is_detected(network: RealNetwork) -> None:
    """Only whitespace may vary. Everything else is signed or has a single valid spelling."""
    record, genesis = fetch_record(network, "asset/USD"), read_genesis(network)
    file = record_to_bytes(record)
    for offset in range(0, len(file), 7):
        changed = file[:offset] + bytes([file[offset] ^ 1]) + file[offset + 1 :]
        try:
            decoded = record_from_bytes(changed)
        except Refused:
            continue
        assert decoded == record or not verify_record(decoded, genesis).ok, offset


def test_bank_reads_only_rules_and_own_account(network: RealNetwork) -> None:
    own_account, other_account = (
        root_account_record_name(network, 2),
        root_account_record_name(network, 1),
    )
    assert [request_record(network, name, "bank-a").status for name in (own_account, "rules")] == [
        200,
        200,
    ]
    for name in (
        other_account,
        MISSING_ACCOUNT,
    ):  # the error does not reveal whether the account exists
        assert request_record(network, name, "bank-a").code == "FOREIGN_ACCOUNT"


@pytest.mark.parametrize("name", ["", "rule", "account/77", "asset/usd", "rules%0a", "window/0"])
def test_invalid_record_name_is_rejected(network: RealNetwork, name: str) -> None:
    assert request_record(network, name).code == "BAD_REQUEST"


def test_record_commands_show_and_verify_a_record(network: RealNetwork, tmp_path: Path) -> None:
    path = network.folder / "network.json"
    document = json.loads(path.read_text())
    document["endpoints"][0]["url"] = f"https://127.0.0.1:{network.member.api.port}"
    network_file = path.with_name("asked.json")
    network_file.write_text(json.dumps(document))
    token, genesis = network.folder / "tokens" / "regulator.jwt", network.folder / "genesis.json"
    for name, exists in ((root_account_record_name(network, 2), True), (MISSING_ACCOUNT, False)):
        file = tmp_path / f"{exists}.json"
        args = ["record", "show", name, "--out", str(file), "--network", str(network_file)]
        show_result = CliRunner().invoke(app, [*args, "--token-file", str(token), "--json"])
        assert show_result.exit_code == 0, show_result.output
        # the output also contains the node's logs
        assert f'"exists": {str(exists).lower()}' in show_result.output
        verify_args = ["record", "verify", str(file), "--genesis", str(genesis)]
        verify_result = CliRunner().invoke(app, verify_args)
        assert (verify_result.exit_code, "VERIFIED" in verify_result.output) == (0, True), (
            verify_result.output
        )
        assert ("there is no such record" in verify_result.output) is not exists
        assert ("\n  participant: 2\n  serial: 0\n" in verify_result.output) is exists
        file.write_bytes(file.read_bytes().replace(b'"blind": "', b'"blind": "f', 1))
        assert CliRunner().invoke(app, verify_args).exit_code == 1
