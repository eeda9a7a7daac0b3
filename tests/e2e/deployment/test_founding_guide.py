"""Several validators found a network as the manual says. Its joint governor then admits two banks
at the same time, one of them as a validator.
"""

import json
import re
import shutil
from collections.abc import Iterator

import pytest

from localnet.waiting import wait_until
from tallystick.contracts.protocol_levels import NEWEST
from tests.e2e.deployment.joining_guide import (
    ADMISSION,
    BICS,
    PAGES,
    Parties,
    read_steps,
    split_commands,
)
from tests.e2e.deployment.party_machines import Machine, create_machines, find_unavailable_reason
from tests.throwaway_keys import SHELL_PRELUDE

pytestmark = pytest.mark.timeout(1_200)

CEREMONY = split_commands(read_steps("found-a-network.md", "Found a production network"))
PREPARE, SIGN, SEND = (
    command
    for _, command in split_commands(read_steps("join-a-network.md", "Joint or offline governor"))
)
ADD_PEER, START_NODE, ADD_VALIDATOR = (
    command for _, command in split_commands(read_steps("join-a-network.md", "Add a validator"))
)
VALIDATORS = ("bank-a", "bank-b", "bank-c", "bank-d")
FOUNDERS = (*VALIDATORS, "central-bank", "regulator")
HOST, COSIGNER, SAFE = "bank-a", "bank-b", "safe"
SECRET_PATTERNS = ("*.key", "*.jwt", "*.keystore.json")

Machines = dict[str, Machine]


def run_script(machine: Machine, script: str) -> str:
    result = machine.run(script)
    assert result.returncode == 0, f"{machine.name}: {script}\n{result.stdout}{result.stderr}"
    return result.stdout


@pytest.fixture(scope="module")
def parties(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Parties]:
    """The parties after the founding."""
    if reason := find_unavailable_reason():
        pytest.skip(reason)
    with create_machines(tmp_path_factory.mktemp("guide"), (*FOUNDERS, *BICS, SAFE)) as machines:
        parties = Parties(machines, tmp_path_factory.mktemp("storage"))
        for who, command in CEREMONY:
            suffix = " <<< y" if "countersign" in command else ""
            names = FOUNDERS if who == "every founder" else (who,)
            parties.run_together(names, SHELL_PRELUDE + command.rstrip() + suffix)
        yield parties


@pytest.fixture
def machines(parties: Parties) -> Machines:
    return {name: parties.machines[name] for name in FOUNDERS}


def sign_jointly(parties: Parties, file: str, bank: str = "") -> None:
    """Sign at the host, and then on a machine that has only the files that the manual names."""
    sign = parties.adapt(SIGN, bank) if bank else remove_descriptor(SIGN, file)
    parties.run(HOST, sign)
    for name in (file, f"{bank}.descriptor.json") if bank else (file,):
        parties.mail(name, HOST, SAFE)
    parties.run(SAFE, sign)
    parties.mail(file, SAFE, HOST)


def remove_descriptor(command: str, file: str) -> str:
    return re.sub(r"--(descriptor|fingerprint) \S+", "", command).replace("admit.json", file)


def move_governor_key_offline(parties: Parties) -> None:
    parties.path(SAFE, "wallets").mkdir(parents=True)
    key = "wallets/governor.keystore.json", "wallets/governor.password"
    for file in "network.json", "genesis.json", *key:
        shutil.copy(parties.path(COSIGNER, file), parties.path(SAFE, file))
    parties.path(COSIGNER, key[0]).unlink()
    parties.machines[SAFE].disconnect()


def test_each_founder_runs_at_most_four_commands() -> None:
    assert [who for who, _ in CEREMONY] == ["bank-a", *["every founder"] * 3]


def test_manual_counts_the_commands_of_an_admission() -> None:
    online = len(ADMISSION)
    joint = online - 1 + len((PREPARE, SEND))
    page = (PAGES / "join-a-network.md").read_text("utf-8")
    assert f"| {online} | {online + 1} |" in page
    assert f"| {joint}, and one for each signer | {joint + 1}, and one for each signer |" in page


def test_joint_governor_admits_two_banks_that_pay_each_other(parties: Parties) -> None:
    move_governor_key_offline(parties)
    parties.apply("bank-e", HOST, "--validator")
    parties.apply("bank-f", HOST)
    for bank in BICS:
        parties.run(HOST, parties.adapt(PREPARE, bank))
        sign_jointly(parties, f"admit-{bank}.json", bank)
    parties.run(HOST, parties.adapt(SEND, "bank-e"))
    refusal = parties.machines[HOST].run(parties.adapt(SEND, "bank-f"))
    assert (refusal.returncode > 0, "Prepare the change again" in refusal.stderr) == (True, True)
    assert "bank-f" not in json.dumps(parties.run_as(HOST, "bank list"))

    parties.mail("bank-e.descriptor.json", HOST, *VALIDATORS)
    parties.run_together(VALIDATORS, ADD_PEER)
    parties.run("bank-e", START_NODE)
    parties.run(HOST, ADD_VALIDATOR)
    sign_jointly(parties, "validator.json")
    parties.run(HOST, remove_descriptor(SEND, "validator.json"))

    *_, (_, set_up), (_, run), _ = ADMISSION
    parties.run("bank-e", set_up)
    parties.start(("bank-e",), run)

    parties.run(HOST, "rm admit-bank-f.json\n" + parties.adapt(PREPARE, "bank-f"))
    sign_jointly(parties, "admit-bank-f.json", "bank-f")
    parties.run(HOST, parties.adapt(SEND, "bank-f"))
    parties.run("bank-f", 'mv "$NAME/wallets" offline')
    parties.run("bank-f", set_up, exit_code=3)
    root_key = "--keystore offline/bank-f.keystore.json --password-file typed-password"
    sign = f'tallystick approval sign "$NAME/setup-approval.json" --network "$NAME" {root_key}'
    assert "Replace the seed" in parties.run("bank-f", sign)
    parties.run("bank-f", set_up)
    assert "seed" not in parties.run("bank-f", f"{set_up} --dry-run")
    parties.start(("bank-f",), run)
    # Its invitation is older than the first directory, so it waits for the next offer from bank-e.
    log = parties.path("bank-e", "run/gateway.log")
    wait_until(lambda: '"added": ["BANKFRPP"]' in log.read_text(), "bank-e has no route to bank-f")

    account = parties.read_settlement_account("bank-e")
    parties.run_as("central-bank", f"issue {account} 5000.00 EUR --id funds")
    parties.pay_between_gateways()
    status = parties.run_as("bank-e", "network level show")
    assert (status["level"], status["members"], status["nodes"][0]["votes"]) == (NEWEST, 5, True)

    shutil.copy(parties.path(HOST, "directory.json"), parties.path("central-bank", ""))
    books = 'tallystick books run --config "$NAME/books/books.toml" > books.out 2>&1 &'
    parties.run("central-bank", books)
    wait_until(lambda: "overview" in parties.list_banks("central-bank"), "there is no overview")
    wait_until(lambda: parties.read_gateways("central-bank").get("bank-f") == "online", "no probe")


def test_parties_have_separate_networks_and_cannot_read_each_others_files(
    machines: Machines,
) -> None:
    namespaces = {run_script(host, "readlink /proc/self/ns/net") for host in machines.values()}
    assert len(namespaces) == len(machines)
    keys = {name: host.folder / name / "tokens" / "issuer.key" for name, host in machines.items()}
    assert all(key.is_file() for key in keys.values())
    for name, machine in machines.items():
        other_keys = " ".join(str(key) for owner, key in keys.items() if owner != name)
        script = f'for key in "$NAME/tokens/issuer.key" {other_keys}; do '
        script += 'if test -r "$key"; then echo "$key"; fi; done'
        assert run_script(machine, script) == f"{name}/tokens/issuer.key\n"
        assert "CapEff:\t0000000000000000" in run_script(machine, "cat /proc/self/status")


def test_no_secret_file_is_copied_to_exchange_or_another_party(parties: Parties) -> None:
    machines = parties.machines
    exchange = machines[HOST].folder.parent.parent / "exchange"
    mailed = [machines[HOST].folder / name for name in parties.mailed]
    published = b"".join(file.read_bytes() for file in (*exchange.iterdir(), *mailed))
    secrets = [
        file.read_bytes().strip()
        for machine in machines.values()
        for pattern in SECRET_PATTERNS
        for file in machine.folder.rglob(pattern)
    ]
    assert len(set(secrets)) == len(secrets) > 5 * len(FOUNDERS)
    for secret in secrets:
        json_escaped = json.dumps(secret.decode("latin-1"))[1:-1].encode()
        for encoding in (secret, json_escaped, secret.hex().encode()):
            assert encoding not in published
