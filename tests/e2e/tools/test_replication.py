"""The harness holds back each kind of write while a replica lacks its block."""

from functools import partial

import pytest

from localnet.network import BOOKS, LocalNetwork, run_tallystick
from localnet.waiting import WaitTimeout
from tallystick.testing import running_network
from tallystick.wallet.argument_checks import new_id
from tests import replication
from tests.replicas import Position, Replica, iter_embedded_replicas, iter_process_replicas
from tests.replication import allow_lag, wait_for_replicas
from tests.shell.virtual_time import VirtualLoop, run_until_complete


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    with running_network(tmp_path_factory.mktemp("replicas") / "network", members=1) as running:
        running.start_books()
        yield running


@pytest.fixture
def stale_reads(monkeypatch):
    """Make the books report block 0 until this list of reads is used up."""
    heights = [0, 0, 0]

    def list_replicas(network):
        node, books = iter_embedded_replicas(network)

        async def fetch_position():
            position = await books.fetch_position()
            return position._replace(height=heights.pop()) if heights else position

        return [node, Replica(books.name, fetch_position)]

    monkeypatch.setattr(replication, "iter_embedded_replicas", list_replicas)
    return heights


def issue_with_wallet(network):
    with network.blocking_wallet("central-bank") as issuer:
        assert issuer.issue(issuer.account, "1.00", "USD")


def issue_with_command(network):
    account = network.account("bank-a").hex()
    run_tallystick(
        network.folder, "issue", account, "1.00", "USD", "--id", new_id(), "--as", "central-bank"
    )


@pytest.mark.parametrize("issue", [issue_with_wallet, issue_with_command])
def test_write_waits_for_lagging_books_unless_lag_is_allowed(network, stale_reads, issue):
    with allow_lag():
        issue(network)
    assert len(stale_reads) == 3
    issue(network)
    assert stale_reads == []


async def test_servers_report_the_block_of_a_write_that_has_returned(network, monkeypatch):
    monkeypatch.setattr(LocalNetwork, "list_replicas", lambda _: ["bank-a", BOOKS])
    async with network.wallet("central-bank") as issuer:
        outcome = await issuer.issue(issuer.account, "1.00", "USD")
    replicas = iter_process_replicas(LocalNetwork(network.folder))
    node, books = [await replica.fetch_position() for replica in replicas]
    assert node.genesis_hash == books.genesis_hash
    assert min(node.height, books.height) >= outcome.height


def test_only_a_stuck_replica_of_the_same_network_fails_the_wait():
    positions = {
        "ahead": Position(b"ours", 9),
        "down": None,
        "foreign": Position(b"theirs", 1),
        "stuck": Position(b"ours", 8),
    }

    async def fetch_position(name):
        return positions[name]

    replicas = [Replica(name, partial(fetch_position, name)) for name in positions]
    with pytest.raises(WaitTimeout, match="stuck did not reach block 9"):
        run_until_complete(wait_for_replicas(replicas), VirtualLoop())
