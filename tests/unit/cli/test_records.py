"""Tests for the commands that fetch and verify state records from a real node: an account, an
asset, the AML rules and a nonexistent account.
"""

import json
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from tallystick.__main__ import app
from tallystick.network.proofs.state_records import (
    ProvenRecord,
    key_of,
    record_from_bytes,
    record_to_bytes,
    verify_record,
)
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, Parameters, genesis_from_json
from tests.security.edge import Reply
from tests.security.real_node import RealNetwork
from tests.unit.cli.whole_command import have_whole_command

NOBODY = "account/" + "77" * 20


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealNetwork]:
    have_whole_command()
    folder = tmp_path_factory.mktemp("records")
    with RealNetwork(folder, Parameters(idle_block_ms=50)) as running:
        deadline = time.monotonic() + 120
        while ask(running, "rules").status != 200 and time.monotonic() < deadline:
            time.sleep(0.05)
        yield running


def ask(network: RealNetwork, name: str, role: str = "regulator") -> Reply:
    token = (network.folder / "tokens" / f"{role}.jwt").read_text()
    return network.edge.call("GET", f"/v1/records?name={name}", token=token)


def genesis_of(network: RealNetwork) -> Genesis:
    return genesis_from_json((network.folder / "genesis.json").read_bytes())


def root_account(network: RealNetwork, bank: int) -> str:
    listed = json.loads((network.folder / "network.json").read_text())["participants"]
    roots = {each["id"]: each["root_account"] for each in listed}
    return f"account/{roots[bank]}"


def record_of(network: RealNetwork, name: str) -> ProvenRecord:
    return record_from_bytes(ask(network, name).body)


def test_what_is_there_and_what_is_not_is_proven_against_genesis_alone(network: RealNetwork) -> None:  # fmt: skip
    genesis = genesis_of(network)
    for name in (root_account(network, 2), "asset/USD", "rules", "members", NOBODY, "asset/GBP"):
        record = record_of(network, name)
        assert verify_record(record, genesis).ok, name
        assert record.key == key_of(name)
        assert (record.value is None) == (name in {NOBODY, "asset/GBP"})


def test_a_record_is_not_anothers_and_its_absence_is_not_claimed(network: RealNetwork) -> None:
    genesis = genesis_of(network)
    rules, nobody = record_of(network, "rules"), record_of(network, NOBODY)
    for false in (
        replace(rules, value=None),
        replace(rules, key=b"members"),
        replace(rules, value=(rules.value or b"")[:-1]),
        replace(rules, blind=b"\x01" * 32),
        replace(nobody, value=b"\x01"),
        replace(nobody, key=rules.key),
    ):
        assert not verify_record(false, genesis).ok


def test_any_byte_of_the_file_may_be_changed_and_it_is_refused(network: RealNetwork) -> None:
    """Only whitespace may vary. Everything else is signed or has a single valid spelling."""
    record, genesis = record_of(network, "asset/USD"), genesis_of(network)
    file = record_to_bytes(record)
    for at in range(0, len(file), 7):
        changed = file[:at] + bytes([file[at] ^ 1]) + file[at + 1 :]
        try:
            read = record_from_bytes(changed)
        except Refused:
            continue
        assert read == record or not verify_record(read, genesis).ok, at


def test_a_bank_reads_the_rules_and_its_own_account_and_no_other(network: RealNetwork) -> None:
    own, other = root_account(network, 2), root_account(network, 1)
    assert [ask(network, name, "bank-a").status for name in (own, "rules")] == [200, 200]
    for name in (other, NOBODY):  # the error does not reveal whether the account exists
        assert ask(network, name, "bank-a").code == "FOREIGN_ACCOUNT"


@pytest.mark.parametrize("name", ["", "rule", "account/77", "asset/usd", "rules%0a", "window/0"])
def test_what_names_no_record_is_refused(network: RealNetwork, name: str) -> None:
    assert ask(network, name).code == "BAD_REQUEST"


def test_the_commands_fetch_and_verify(network: RealNetwork, tmp_path: Path) -> None:
    path = network.folder / "network.json"
    document = json.loads(path.read_text())
    document["endpoints"][0]["url"] = f"https://127.0.0.1:{network.member.api.port}"
    asked = path.with_name("asked.json")
    asked.write_text(json.dumps(document))
    token, genesis = network.folder / "tokens" / "regulator.jwt", network.folder / "genesis.json"
    for name, exists in ((root_account(network, 2), True), (NOBODY, False)):
        file = tmp_path / f"{exists}.json"
        words = ["record", "show", name, "--out", str(file), "--network", str(asked)]
        shown = CliRunner().invoke(app, [*words, "--token-file", str(token), "--json"])
        assert shown.exit_code == 0, shown.output
        # the output also contains the node's logs
        assert f'"exists": {str(exists).lower()}' in shown.output
        verify = ["record", "verify", str(file), "--genesis", str(genesis)]
        done = CliRunner().invoke(app, verify)
        assert (done.exit_code, "VERIFIED" in done.output) == (0, True), done.output
        assert ("there is no such record" in done.output) is not exists
        assert ("\n  participant: 2\n  serial: 0\n" in done.output) is exists
        file.write_bytes(file.read_bytes().replace(b'"blind": "', b'"blind": "f', 1))
        assert CliRunner().invoke(app, verify).exit_code == 1
