"""Tests HAProxy and nginx in front of a running network.

Wallets use a single address regardless of node failures, and browsers reach the books service's
pages.
"""

import asyncio
import http.client
import json
import re
import socket
import ssl
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlencode, urlsplit

import pytest

from localnet.bulk_client import keystore_signer
from localnet.network import BOOKS, LocalNetwork, tallystick, wait_until
from servers import haproxy, nginx
from servers.haproxy import Balancer
from servers.nginx import Pages
from servers.server_folder import ServerDirectory
from tallystick.testing import free_base_port
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Outcome, Settled
from tallystick.wallet.errors import NotTaken
from tallystick.wallet.keys.signers import LocalSigner

PAYERS = 4


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    """A running network of four validators and a books service."""
    made = LocalNetwork.init(tmp_path_factory.mktemp("edge") / "network")
    try:
        made.start_all(observer=False)
        made.start(BOOKS)
        made.wait_ready(BOOKS)
        yield made
    finally:
        made.stop()


@pytest.fixture(scope="module")
def balancer(network: LocalNetwork, kept: Callable[[str], ServerDirectory]) -> Balancer:
    made = Balancer(kept("haproxy"), free_base_port(2))
    haproxy.start(made.kept, made.port, network.folder)
    return made


@dataclass
class Outsiders:
    """Banks whose wallets can reach only the load balancer."""

    network: LocalNetwork
    file: Path

    def wallet(self, bank: str, signer: LocalSigner | None = None) -> Wallet:
        signer = signer or keystore_signer(self.network, bank)
        return Wallet(self.file, signer, token=self.network.token(bank))


@pytest.fixture
def outsiders(network: LocalNetwork, balancer: Balancer, tmp_path: Path) -> Iterator[Outsiders]:
    document = json.loads(balancer.wallets.read_text())
    nowhere = socket.socket()
    nowhere.bind(("127.0.0.1", 0))  # reserved but not listening, so connections fail
    for entry in (*document["endpoints"], *document["books"]):
        entry["url"] = f"https://127.0.0.1:{nowhere.getsockname()[1]}"
    document["genesis"] = str(network.folder / "genesis.json")
    file = tmp_path / "network.json"
    file.write_text(json.dumps(document))
    yield Outsiders(network, file)
    nowhere.close()


async def test_nodes_killed_under_load_cost_no_payment(
    network: LocalNetwork, balancer: Balancer, outsiders: Outsiders
) -> None:
    over, paid = asyncio.Event(), list[Outcome]()
    async with (
        outsiders.wallet("central-bank") as mint,
        outsiders.wallet("bank-a") as payer,
        outsiders.wallet("bank-b") as payee,
    ):
        await mint.issue(payer.account, "1000.00", "USD")
        before = await payee.balance(confirmed=True)

        async def pay_on() -> None:
            while not over.is_set():
                paid.append(await payer.pay(payee.account, "0.01", "USD"))

        payers = [asyncio.create_task(pay_on()) for _ in range(PAYERS)]
        leader = await asyncio.to_thread(network.leader)
        other = next(name for name in network.members if name != leader)
        for victim in (leader, other):
            enough = len(paid) + 20
            await asyncio.to_thread(network.kill, victim)
            while len(paid) < enough:
                await asyncio.sleep(0.05)
            await asyncio.to_thread(network.start, victim)
            await asyncio.to_thread(network.wait_ready, victim)
            await asyncio.to_thread(
                wait_until,
                lambda: len(balancer.control.ready("nodes")) == 4,
                "it gets no work again",
            )
        over.set()
        await asyncio.gather(*payers)

        assert {type(outcome) for outcome in paid} == {Settled}
        receipts = [outcome.receipt for outcome in paid if isinstance(outcome, Settled)]
        places = {(each.outcome.height, each.outcome.index) for each in receipts}
        assert len(places) == len(paid), "each has a receipt of its own"
        after, left = await payee.balance(confirmed=True), await payer.balance(confirmed=True)
        assert after.minor["USD"] - before.minor.get("USD", 0) == len(paid)
        assert left.minor["USD"] == 100_000 - len(paid)


def test_a_drained_node_gets_no_connection_until_it_is_taken_back(
    network: LocalNetwork, balancer: Balancer
) -> None:
    name = network.members[0]

    def connections() -> int:
        return sum(int(row["stot"]) for row in balancer.control.servers() if row["svname"] == name)

    def ask_often() -> None:
        for _ in range(24):
            knock(balancer.port).close()

    balancer.control.drain(name, wait_s=5.0)
    before = connections()
    ask_often()
    assert connections() == before
    balancer.control.take_back(name)
    ask_often()
    assert connections() > before


async def test_a_refusal_counts_through_one_address_once_two_members_gave_it(
    outsiders: Outsiders,
) -> None:
    async with (
        outsiders.wallet("bank-a") as owner,
        outsiders.wallet("bank-a", LocalSigner.generate()) as thief,
    ):
        thief.own_account = owner.account
        with pytest.raises(NotTaken) as caught:
            await thief.pay(owner.account, "1.00", "USD", timeout_s=20.0)
        assert caught.value.reason is not None


async def test_history_comes_through_one_address_as_well(outsiders: Outsiders) -> None:
    async with outsiders.wallet("central-bank") as mint, outsiders.wallet("bank-c") as payee:
        async with payee.incoming() as payments:
            await mint.issue(payee.account, "7.00", "USD")
            came = await anext(payments)
        assert str(came.amount) == "7.00"
        assert [str(each.amount) for each in await payee.history()] == ["7.00"]


def knock(port: int) -> http.client.HTTPSConnection:
    """Make one request through the load balancer and return the open connection."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    client = http.client.HTTPSConnection("127.0.0.1", port, timeout=10, context=context)
    client.request("GET", "/healthz")
    assert client.getresponse().read()
    return client


def test_a_changed_configuration_cuts_no_connection(
    network: LocalNetwork, balancer: Balancer
) -> None:
    client = knock(balancer.port)
    before, connection = balancer.process(), client.sock
    haproxy.start(balancer.kept, balancer.port, network.folder)
    assert balancer.process() != before
    client.request("GET", "/healthz")
    assert client.getresponse().status == 200
    assert client.sock is connection
    client.close()


def test_what_people_write_into_network_json_breaks_no_configuration(
    network: LocalNetwork, balancer: Balancer, pages: Pages, tmp_path: Path
) -> None:
    folder = tmp_path / 'it\'s a "town" \\ #1'
    folder.mkdir()
    document = json.loads(balancer.wallets.read_text())
    document["genesis"] = str(network.folder / "genesis.json")
    names = ["bank a\n    bind :1", "'; }", "${HOME} #", "\u2028Zürich\\"]
    for entry, name in zip(
        [*document["endpoints"], *document["books"]], [*names, "{"], strict=True
    ):
        (folder / "tls.crt").write_bytes(pages.certificate.read_bytes())
        entry |= {"name": name, "certificate": "tls.crt"}
    (folder / "network.json").write_text(json.dumps(document))
    edge = tallystick("network", "edge")
    said = ("--network", str(folder), "--out")
    subprocess.run([*edge, "haproxy", *said, str(folder / "h.cfg")], check=True)
    subprocess.run(["haproxy", "-c", "-f", str(folder / "h.cfg")], check=True)
    key = pages.kept.folder / "site.key"
    subprocess.run(
        [
            *(*edge, "nginx", *said, str(folder / "n.conf"), "--cache", str(folder / "cache")),
            *("--log", str(folder / "log"), "--certificate", str(pages.certificate)),
            *("--key", str(key)),
        ],
        check=True,
    )
    main = tmp_path / "nginx.conf"
    inside = str(folder / "n.conf").replace("\\", "\\\\").replace('"', '\\"')
    main.write_text(f'pid {tmp_path}/pid; events {{}} http {{ include "{inside}"; }}')
    subprocess.run(["nginx", "-t", "-e", str(tmp_path / "error"), "-c", str(main)], check=True)


@pytest.fixture(scope="module")
def pages(network: LocalNetwork, kept: Callable[[str], ServerDirectory]) -> Pages:
    made = Pages(kept("nginx"), free_base_port(1))
    nginx.start(made.kept, made.port, network.folder)
    return made


@dataclass
class Browser:
    """An HTTPS client for one server that keeps its cookies."""

    port: int
    certificate: Path
    encodings: str = "gzip, deflate, br"
    cookies: dict[str, str] = field(default_factory=dict)

    def ask(
        self, method: str, path: str, form: dict[str, str] | None = None, **headers: str
    ) -> tuple[http.client.HTTPResponse, bytes]:
        context = ssl.create_default_context(cafile=str(self.certificate))
        client = http.client.HTTPSConnection("localhost", self.port, timeout=20, context=context)
        said = {"Accept-Encoding": self.encodings, "Accept": "text/html"} | headers
        if self.cookies:
            said["Cookie"] = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        if form is not None:
            said["Content-Type"] = "application/x-www-form-urlencoded"
        client.request(method, path, None if form is None else urlencode(form), said)
        answer = client.getresponse()
        body = answer.read()
        client.close()
        for cookie in answer.headers.get_all("Set-Cookie", []):
            name, _, value = cookie.partition(";")[0].partition("=")
            self.cookies[name] = value
        return answer, body


def test_pages_files_are_kept_for_every_browser_under_addresses_that_name_their_content(
    pages: Pages,
) -> None:
    first = Browser(pages.port, pages.certificate)
    answer, page = first.ask("GET", "/sign-in")
    assert answer.headers["Cache-Control"] == "no-store"
    files = re.findall(r"/static/[^\"]+[?][0-9a-f]{12}", page.decode())
    assert len(files) >= 4
    for file in files:
        answer, body = first.ask("GET", file)
        assert (answer.status, answer.headers["X-Cache-Status"]) == (200, "MISS"), file
        assert "immutable" in answer.headers["Cache-Control"]
        other = Browser(pages.port, pages.certificate, encodings="br, gzip;q=0.8")
        again, same = other.ask("GET", file)
        assert (again.headers["X-Cache-Status"], same) == ("HIT", body), file
    answer, _ = first.ask("GET", files[0].partition("?")[0] + "?0123456789ab")
    assert answer.headers["Cache-Control"] == "no-cache", "this is not the file of that address"
    assert "cache=HIT" in pages.log.read_text()


def test_people_sign_in_behind_nginx_under_the_pages_own_rules(
    network: LocalNetwork, pages: Pages
) -> None:
    person = Browser(pages.port, pages.certificate)
    answer, page = person.ask("GET", "/sign-in")
    direct = Browser(urlsplit(network.endpoint(BOOKS)[0]).port or 0, network.endpoint(BOOKS)[1])
    rules = direct.ask("GET", "/sign-in")[0].headers["Content-Security-Policy"]
    assert answer.headers.get_all("Content-Security-Policy") == [rules]
    (mark,) = re.findall(r'name="mark" value="([0-9a-f]+)"', page.decode())
    form = {"mark": mark, "token": network.token("regulator"), "next": "/payments"}
    answer, _ = person.ask("POST", "/sign-in", form)
    assert (answer.status, answer.headers["Location"]) == (303, "/payments")
    answer, page = person.ask("GET", "/payments")
    assert answer.status == 200
    assert b"Payments" in page
    assert answer.headers["Content-Encoding"] is None, "a page's length tells nothing"
    assert person.ask("GET", "/%6detrics")[0].status == 404


async def test_a_stream_comes_through_at_once_and_outlives_a_changed_configuration(
    network: LocalNetwork, pages: Pages, outsiders: Outsiders
) -> None:
    context = ssl.create_default_context(cafile=str(pages.certificate))
    reader, writer = await asyncio.open_connection("localhost", pages.port, ssl=context)
    token = network.token("regulator")
    writer.write(
        f"GET /v1/stream HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n".encode()
    )
    await reader.readuntil(b"id:")
    await asyncio.to_thread(nginx.start, pages.kept, pages.port, network.folder)
    async with outsiders.wallet("central-bank") as mint, outsiders.wallet("bank-d") as payee:
        outcome = await mint.issue(payee.account, "3.00", "USD")
    async with asyncio.timeout(20):
        await reader.readuntil(outcome.reference.id.hex().encode())
    writer.close()


async def test_without_a_quorum_the_nodes_that_live_still_answer_questions(
    network: LocalNetwork, balancer: Balancer, outsiders: Outsiders
) -> None:
    """This test must run last, because it leaves two of the four nodes down."""
    for victim in network.members[:2]:
        await asyncio.to_thread(network.kill, victim)
    control = balancer.control
    await asyncio.to_thread(wait_until, lambda: not control.ready("nodes"), "some stay ready")
    async with outsiders.wallet("bank-a") as wallet:
        assert (await wallet.balance()).height > 0
