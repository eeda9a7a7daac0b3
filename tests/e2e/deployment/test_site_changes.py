"""A party of a founded network renews its certificates, moves and rotates its issuer's key, while
payments continue and no other party edits a file. Only a spare needs root keys.
"""

import json
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from localnet.consortium import Consortium, Party
from localnet.network import BOOKS
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick import BlockingWallet
from tallystick.cli.wallet_support.wallet_factory import WalletOptions
from tallystick.network.transport.https_client import HttpsClient, pinned_tls_context
from tallystick.node.config import load_config
from tallystick.node.peer_directory import read_learned_peers
from tallystick.node.preflight import load_active_peers
from tallystick.services.runtime.token_file import TokenFile
from tallystick.wallet.transport.endpoints import Timeouts

pytestmark = [pytest.mark.allow_lag, pytest.mark.real_timeouts]

VALIDATORS = ("north", "east", "south", "west")
NEW_HOST = "127.0.0.2"


@pytest.fixture(
    params=["bank-x", pytest.param("west", marks=pytest.mark.long)],
    ids=["confidential", "ordinary"],
)
def payer(request, tmp_path) -> Iterator[Party]:
    consortium = Consortium(tmp_path)
    try:
        consortium.found(
            VALIDATORS,
            ["north"],
            charter_options=("--name", "interbank", "--asset", f"USD:{request.param}"),
            confidential_banks=[request.param] if request.param not in VALIDATORS else (),
        )
        yield consortium.parties[request.param]
    finally:
        consortium.stop()


@contextmanager
def paying(payer: Party) -> Iterator[tuple[BlockingWallet, list]]:
    """Keep one wallet sending transactions, and require that all of them settle."""
    signer = WalletOptions(payer.folder, payer.name).load_signer()
    for party in payer.consortium.parties.values():
        (party.folder / "wallets").rename(party.folder / "offline")
    token = TokenFile(payer.folder / "tokens" / f"{payer.name}.jwt")
    outcomes, stop = [], threading.Event()
    timeouts = Timeouts(unreachable_s=TIMEOUT_S, answer_s=10.0)
    with BlockingWallet.connect(payer.folder, signer, token=token, timeouts=timeouts) as wallet:

        def pay() -> None:
            while not stop.wait(0.5):
                try:
                    outcomes.append(wallet.issue(wallet.account, "1", "USD"))
                except Exception as error:
                    outcomes.append(error)

        thread = threading.Thread(target=pay)
        thread.start()
        try:
            yield wallet, outcomes
        finally:
            stop.set()
            thread.join()
    assert {type(outcome).__name__ for outcome in outcomes} == {"Settled"}, outcomes


def wait_for_payment(outcomes: list) -> None:
    count = len(outcomes)
    wait_until(lambda: len(outcomes) > count + 1, "payments have stopped")


def restart(party: Party, name: str) -> None:
    party.signal(name, signal.SIGTERM)
    party.start(name)
    party.wait_ready(name)


def read_node_config(party: Party):
    return load_config(party.folder / "node" / "node.toml")


def fetch_status_code(host: Party, token: str) -> int:
    config = read_node_config(host)
    context = pinned_tls_context(config.tls_certificate)
    client = HttpsClient(config.api_host, config.api_port, context, TIMEOUT_S, token)
    return client.request("GET", "/v1/status")[0]


def is_serving_certificate(party: Party, name: str) -> bool:
    try:
        return party.get(name, "/healthz", TIMEOUT_S)[0] == 200
    except OSError:
        return False


def renew_certificates(party: Party) -> None:
    old_certificates = [party.get_endpoint(name)[1].read_bytes() for name in (party.name, BOOKS)]
    party.run("network", "renew-certificate", "--folder", ".")
    for name, old_certificate in zip((party.name, BOOKS), old_certificates, strict=True):
        assert party.get_endpoint(name)[1].read_bytes() != old_certificate
        wait_until(lambda name=name: is_serving_certificate(party, name), f"{name}")
    log = party.running[party.name].log
    wait_until(lambda: '"tls_certificate"' in log.read_text(), "the reload is not logged")


def replace_validator(party: Party, spare: int, peer: Party) -> None:
    party.kill(party.name)
    (party.folder / "offline").rename(party.folder / "wallets")
    party.run(
        "members", "replace", "--config=node/node.toml", f"--spare={spare}", "--as", party.name
    )
    party.start(party.name)
    party.wait_ready(party.name)
    list_ids = lambda: {entry.node for entry in load_active_peers(read_node_config(peer))}  # noqa: E731
    wait_until(lambda: list_ids() == {1, spare, 3}, "the old node is still a peer")


def test_routine_work_needs_no_edit_at_other_sites(payer: Party) -> None:
    parties = payer.consortium.parties
    north, west = parties["north"], parties["west"]
    north_config = read_node_config(north).source.read_text()
    west.start(BOOKS)
    west.wait_ready(BOOKS)
    with paying(payer) as (wallet, outcomes):
        renew_certificates(west)

        # All others dial west, and have not approved its new address.
        assert "node, books" in west.run("network", "move", "--folder", ".", "--host", NEW_HOST)
        restart(west, "west")
        wait_for_payment(outcomes)
        learned = lambda: read_learned_peers(read_node_config(north).data).descriptors  # noqa: E731
        wait_until(lambda: NEW_HOST in [entry.host for entry in learned()], "not learned")
        assert read_node_config(north).source.read_text() == north_config

        for party in {north.name: north, payer.name: payer}.values():
            party.run("network", "refresh", "--as", party.name, "--yes")
            repeated = party.run("network", "refresh", "--as", party.name, "--json")
            assert json.loads(repeated)["changes"] == []
        assert [peer.host for peer in read_node_config(north).peers][-1] == NEW_HOST
        assert NEW_HOST in payer.document["endpoints"][-1]["url"]

        old_token = payer.token(payer.name)
        rotation = payer.run("network", "rotate-issuer", "--folder=.", "--grace-hours=0", "--json")
        assert json.loads(rotation)["pending"] == []
        wait_for_payment(outcomes)
        assert fetch_status_code(west, old_token) == 401
        assert fetch_status_code(west, payer.token(payer.name)) == 200

        replace_validator(parties["south"], 502, north)
        wait_for_payment(outcomes)
        if not payer.has_node:  # Its network.json still pins the retired key.
            is_followed = lambda: all(node.error is None for node in wallet.level().nodes)  # noqa: E731
            wait_until(is_followed, "the wallet does not reach the spare")
            payer.run("network", "refresh", "--as", payer.name, "--yes")
            assert [entry["node"] for entry in payer.document["endpoints"]] == [0, 1, 502, 3]
