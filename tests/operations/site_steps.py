"""What a party does at its own site, and changes of the validator set."""

import json
import shutil
import signal
import tomllib
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from pathlib import Path
from urllib.parse import urlsplit

from localnet.consortium import SERVICES, SPARE_ID_MIN, Party, run_concurrently
from localnet.network import BOOKS, run_tallystick
from localnet.production import OPENING_BALANCE
from localnet.production_bank import ProductionBank
from localnet.root_key_safe import RootKeySafe
from localnet.waiting import TIMEOUT_S, wait_until
from servers.softhsm import SoftHsm
from tallystick.network.transport.https_client import HttpsClient, pinned_tls_context
from tests.operations.operated_network import LATE_BANK, OperatedNetwork

NEW_HOST = "127.0.0.2"
NODE_CONFIG = "--config=node/node.toml"
EXIT_UNREACHABLE = 5


class LateBank(ProductionBank):
    listed_name = "Ostravik Freight"


def fetch_status_code(url: str, certificate: Path, path: str, token: str = "") -> int:
    """Return a server's HTTP status, or 0 if it does not present this certificate."""
    address = urlsplit(url)
    context = pinned_tls_context(certificate)
    client = HttpsClient(address.hostname, address.port, context, TIMEOUT_S, token)
    with suppress(OSError):
        return client.request("GET", path)[0]
    return 0


def start_node(party: Party) -> None:
    party.start(party.name)
    party.wait_ready(party.name)


def start_services(bank: ProductionBank, stopped_count: int) -> None:
    (bank.folder / "bank.log").write_text("")
    bank.start()
    bank.wait_until_ready(stopped_count=stopped_count)


def approve_addresses(party: Party) -> None:
    party.run("network", "refresh", "--as", party.name, "--yes")


def sign_in_parallel(safe: RootKeySafe, party: Party, file: str) -> None:
    """Let each offline root key sign its own copy of an approval file, and merge the copies."""
    keys, copies = safe.offline_keys, []
    for number, source in enumerate(keys.sources):
        copy = Path(shutil.copy(party.folder / file, safe.offline_folder / f"{number}-{file}"))
        command = "approval", "sign", copy.name, "--keystore", source
        run_tallystick(copy.parent, *command, variables=keys.variables, password=keys.password)
        copies.append(copy.replace(party.folder / copy.name).name)
    (party.folder / file).unlink()
    party.run("approval", "merge", *copies, "--out", file)


def check_folders_are_private(network: OperatedNetwork) -> None:
    bank = network.production.bank_a
    command = "status", "--network=../bank-b", "--as=bank-b"
    result = run_tallystick(bank.folder, *command, exit_codes=range(256))
    assert (result.returncode != 0) == network.hides_folders, result.stderr


def agree_on_fallback(network: OperatedNetwork) -> None:
    if network.is_confidential:  # every operator already serves every bank
        return
    bank, host = network.changing_validator, network.leaving_validator
    descriptor = f"../exchange/{bank.name}.descriptor.json"
    url = host.entry("")["url"]
    command = "network", "fallback", host.name, "--url", url, "--as", bank.name
    with network.acting(bank, host):
        host.run("node", "host-bank", descriptor, "--fallback", NODE_CONFIG)
        add_fallback = partial(bank.run, *command, exit_code=(0, EXIT_UNREACHABLE))
        wait_until(lambda: host.name in add_fallback(), "the fallback refuses the bank")


def renew_certificates(network: OperatedNetwork) -> None:
    bank, validator = network.production.bank_b, network.changing_validator
    books_url, books_certificate = bank.party.get_endpoint(BOOKS)
    servers = {
        books_url: books_certificate,
        f"https://127.0.0.1:{bank.gateway_port}": books_certificate,
    } | dict([validator.get_endpoint(validator.name)])
    old_certificates = {path: path.read_bytes() for path in servers.values()}
    with network.acting(bank.party, validator):
        for party in {bank.name: bank.party, validator.name: validator}.values():
            party.run("network", "renew-certificate", "--folder=.")
        for url, certificate in servers.items():
            assert certificate.read_bytes() != old_certificates[certificate]
            is_serving = partial(fetch_status_code, url, certificate, "/healthz")
            wait_until(is_serving, f"{url} does not present its new certificate")


def rotate_issuer_key(network: OperatedNetwork) -> None:
    bank, host = network.production.bank_b, network.leaving_validator
    old_token = bank.party.token(bank.name)
    with network.acting(bank.party):
        rotation = bank.query("network", "rotate-issuer", "--folder=.", "--grace-hours=0")
        assert rotation["pending"] == []
    for server in (host.get_endpoint(host.name), bank.party.get_endpoint(BOOKS)):
        fetch_code = partial(fetch_status_code, *server, "/v1/status")
        assert fetch_code(bank.party.token(bank.name)) == HTTPStatus.OK
        assert fetch_code(old_token) == HTTPStatus.UNAUTHORIZED


def move_to_new_address(network: OperatedNetwork) -> None:
    """Move a validator, and bank-b's services. The other parties only approve."""
    bank, validator = network.production.bank_b, network.changing_validator
    move = "network", "move", "--folder=.", "--host", NEW_HOST, "--yes"
    settings, party_file = network.read_settings(), bank.folder / "party.json"
    with ThreadPoolExecutor(1) as pool:
        moving = pool.submit(bank.run, *move, f"--timeout={10 * TIMEOUT_S}")
        is_waiting = lambda: moving.done() or NEW_HOST in party_file.read_text()  # noqa: E731
        wait_until(is_waiting, "bank-b has not moved", 4 * TIMEOUT_S)
        if network.is_confidential:
            validator.run(*move)
        validator.signal(validator.name, signal.SIGTERM)
        start_node(validator)
        bank.safe.sign(bank.layout.approval_file)
        moving.result()
    assert network.list_changed_parties(settings) == {bank.name, validator.name}
    parties = network.consortium.parties.values()
    run_concurrently((party for party in parties if party is not validator), approve_addresses)
    gateway = tomllib.loads((bank.folder / "bank.toml").read_text())["gateway"]
    governor = network.production.central_bank
    governor.run("bank", "amend", bank.name, "--gateway", gateway, "--yes", "--as", governor.name)
    network.production.wait_for_directory([network.production.bank_a])
    network.check_payments()
    assert NEW_HOST in (network.production.central_bank.folder / "node/node.toml").read_text()


def add_validator(network: OperatedNetwork) -> Party:
    """Admit a party with two root keys and a vote key in an HSM, whose node needs a snapshot."""
    consortium, name = network.consortium, network.joining_name
    network.create_root_keys(name, 2)
    hsm = SoftHsm.create(consortium.folder / f"{name}-hsm")
    hsm.create_token("vote")
    consortium.root_keys[name].variables.update(hsm.environment)
    party = consortium.admit(name, "--vote-key", hsm.uri("vote", "vote"))
    consortium.make_validator(party)
    assert party.fetch_status()["first"] > 1
    return party


def admit_bank_after_pruning(network: OperatedNetwork) -> None:
    production = network.production
    production.wait_until_pruned()
    if network.is_confidential:
        network.create_root_keys(LATE_BANK, 2)
        party = network.consortium.admit_to_feed(LATE_BANK)
    else:
        party = add_validator(network)
    bank = LateBank(party, network.safes[LATE_BANK])
    bank.set_up({"directory": True, "banks": []}, {})
    bank.start()
    production.publish_directory()
    bank.wait_until_ready()
    production.wait_for_directory([*production.banks, bank])
    production.fund(bank, OPENING_BALANCE)
    production.banks.append(bank)
    network.paying_banks.append(bank)
    network.check_payments()
    status = party.status(BOOKS)
    assert [first for first, _ in status["gaps"]] == [1]
    # A feed has the admission only until it is pruned, which a slow set-up can outlast here.
    assert network.is_confidential or status["alarms"] == []


def add_operator(network: OperatedNetwork) -> None:
    if not network.is_confidential:  # the late bank has brought a validator
        return
    operator = add_validator(network)
    network.safes[operator.name].take_offline(operator)
    for bank in network.production.banks:
        descriptor = f"../exchange/{bank.name}.descriptor.json"
        operator.run("node", "host-bank", descriptor, NODE_CONFIG)
    run_concurrently((bank.party for bank in network.production.banks), approve_addresses)
    network.check_payments()


def replace_lost_validator(network: OperatedNetwork) -> None:
    """Lose a node with its keys and ledger, keep paying without it, and activate the spare."""
    party = network.changing_validator
    spare = SPARE_ID_MIN + party.fetch_status()["node"]
    with network.acting():
        party.kill(party.name)
        node = party.node_folder(party.name)
        for name in ("data", "archive"):
            shutil.rmtree(node / name)
        for path in [*node.rglob("*.key"), *node.rglob("guard")]:
            path.unlink()
    command = "members", "replace", NODE_CONFIG, f"--spare={spare}", "--as", party.name
    with network.acting(party):
        party.run(*command, "--approvals=spare.json")
        network.safes[party.name].sign(party.folder / "spare.json")
        party.run(*command, "--approvals=spare.json")
        start_node(party)
    assert spare in list_validator_ids(network)


def rotate_vote_key_in_hsm(network: OperatedNetwork) -> None:
    party = network.consortium.parties[network.joining_name]
    command = "members", "rotate-keys", NODE_CONFIG, "--as", party.name
    with network.acting(party):
        party.run(*command, "--approvals=rotation.json")
        sign_in_parallel(network.safes[party.name], party, "rotation.json")
        party.run("approval", "send", "rotation.json", "--as", party.name)
        assert json.loads(party.run(*command, "--json"))["member"] in list_validator_ids(network)
    (version_file,) = party.node_folder(party.name).rglob("vote.version")
    assert version_file.read_text() == "2\n"


def remove_validator(network: OperatedNetwork) -> None:
    """Remove a validator. With one more stopped, the spare and the rotated key must both vote."""
    party, governor = network.leaving_validator, network.production.central_bank
    node_id = party.fetch_status()["node"]
    with network.acting():
        network.consortium.govern("members", "change", f"--leaving={node_id}")
        assert node_id not in list_validator_ids(network)
        party.stop()
    with network.acting():
        governor.signal(governor.name, signal.SIGTERM)
    start_node(governor)


def list_validator_ids(network: OperatedNetwork) -> list[int]:
    return [member["id"] for member in network.production.central_bank.fetch_status()["members"]]


def stop_services(bank: ProductionBank) -> None:
    assert bank.party.signal(SERVICES, signal.SIGTERM, TIMEOUT_S) == 0
