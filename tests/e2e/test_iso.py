"""A bank's ISO 20022 gateway on a real network, in normal operation and with crashes in the middle
of a file.
"""

import json
import re
import subprocess
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from signal import SIGTERM

import pytest

from localnet.gateway import LocalHub, own_account, wallet_of
from localnet.network import ChildProcess, LocalNetwork, tallystick
from tallystick.network.iso20022.messages import read
from tallystick.network.iso20022.values import StatusReport
from tests.unit.network.iso20022.samples import BETWEEN, UETR, agent, document

PAYMENTS = 200


def payment(uetr: str, amount: str = "1.00", name: str = "pacs.008.001.08") -> bytes:
    return document(name).replace(UETR, uetr).replace("1250.75", amount).encode()


def new_uetrs(count: int) -> list[str]:
    return [str(uuid.uuid4()) for _ in range(count)]


def whole(messages: list[bytes]) -> bytes:
    return b"<All>" + b"".join(messages) + b"</All>"


def statuses(hub: LocalHub) -> dict[str, list[str]]:
    """Map each UETR to the statuses reported for it in all response files."""
    found: dict[str, list[str]] = {}
    for file in hub.answers():
        (message,) = read([file.read_bytes()])
        if isinstance(message.content, StatusReport):
            (said,) = message.content.payments
            found.setdefault(said.original.ids.uetr or "", []).append(said.status or "")
    return found


def booked(hub: LocalHub, uetrs: list[str]) -> dict[str, int]:
    """Wait for as many camt.054 notifications as payments, and return the count for each
    payment.
    """
    until, found = time.monotonic() + 120, Counter[str]()
    while found.total() < len(uetrs) and time.monotonic() < until:
        time.sleep(0.1)
        texts = [file.read_text() for file in hub.place("booked").glob("*.xml")]
        found = Counter(each for text in texts for each in re.findall("<UETR>(.*?)</UETR>", text))
        found = Counter({each: found[each] for each in uetrs if each in found})
    return dict(found)


@pytest.fixture(scope="module")
def hubs(network: LocalNetwork) -> Iterator[tuple[LocalHub, LocalHub]]:
    """The gateways of bank A, which is funded, and bank B. They trust each other."""
    with wallet_of(network, "central-bank") as mint:
        assert mint.issue(own_account(network, "bank-a"), "100000.00", "EUR")
    made = LocalHub(network, "bank-a"), LocalHub(network, "bank-b")
    for each in made:
        each.make()
    made[0].know(made[1])
    made[1].know(made[0])
    try:
        for each in made:
            each.start()
        yield made
    finally:
        for each in made:
            each.stop()


@pytest.fixture
def hub(hubs: tuple[LocalHub, LocalHub]) -> LocalHub:
    return hubs[0]


def received(network: LocalNetwork) -> int:
    """Return bank B's balance in euro cents."""
    with wallet_of(network, "bank-b") as bank:
        return bank.balance(confirmed=True).minor.get("EUR", 0)


def wait_for(condition: Callable[[], bool], what: str) -> None:
    until = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < until, what
        time.sleep(0.05)


def test_a_message_by_request_is_settled_and_gets_the_same_answer_again(
    network: LocalNetwork, hubs: tuple[LocalHub, LocalHub]
) -> None:
    """The payee's bank receives the same message once the payment has settled."""
    hub, other = hubs
    (uetr,) = new_uetrs(1)
    before = received(network)
    wait_for(lambda: "ACSC" in ask(hub, payment(uetr)), "the payment is settled")
    first = hub.call("POST", "/v1/iso20022", payment(uetr))
    assert hub.call("POST", "/v1/iso20022", payment(uetr)) == first
    assert hub.call("GET", f"/v1/iso20022/{uetr}") == first
    assert "AM05" in answered(hub, payment(uetr, "2.00"))
    assert received(network) == before + 100
    assert booked(hub, [uetr]) == {uetr: 1}
    (place,) = re.findall("<ClrSysRef>(.*?)</ClrSysRef>", first[1].decode())
    assert len(list(hub.place("booked").glob(f"054-{place}-*.xml"))) == 1
    wait_for(lambda: any(other.place("received").glob("*.xml")), "bank B has the message")
    (file,) = other.place("received").glob("*.xml")
    (message,) = read([file.read_bytes()])
    (sent,) = read([payment(uetr)])
    assert message.content == sent.content


def ask(hub: LocalHub, message: bytes) -> str:
    code, body = hub.call("POST", "/v1/iso20022", message)
    assert code == 200, body
    return body.decode()


def answered(hub: LocalHub, message: bytes) -> str:
    """Resend a message until the response has a status other than PDNG, and return that response.

    A request waits only a few seconds, so a slow gateway returns PDNG or no status.
    """
    until = time.monotonic() + 120
    while not re.search("<(TxSts|Conf)>(?!PDNG)", said := ask(hub, message)):
        assert time.monotonic() < until, said
    return said


def all_settled(hub: LocalHub, ids: list[str]) -> bool:
    found = statuses(hub) if len(hub.answers()) >= len(ids) else {}
    return all("ACSC" in found.get(each, ()) for each in ids)


def test_everything_dies_in_the_middle_and_each_payment_happens_once(
    network: LocalNetwork, hubs: tuple[LocalHub, LocalHub]
) -> None:
    hub, other = hubs
    ids = new_uetrs(PAYMENTS)
    before = received(network)
    hub.hand_in("day.xml", whole([payment(each) for each in ids]))
    time.sleep(0.7)  # the exact moment must not matter
    hub.kill()
    hub.start()
    follower = next(name for name in network.members if name != network.leader())
    network.kill(follower)
    hub.kill(books=True)
    hub.hand_in("again.xml", whole([payment(each) for each in ids]))
    hub.start()
    network.start(follower)
    wait_for(lambda: all_settled(hub, ids), "all are settled")
    found = statuses(hub)
    assert all(found[each].count("ACSC") == 1 for each in ids)
    assert not any("RJCT" in found[each] for each in ids)
    assert received(network) == before + 100 * PAYMENTS
    assert booked(hub, ids) == dict.fromkeys(ids, 1)
    arrived = other.place("received")
    wait_for(lambda: len(list(arrived.glob("*.xml"))) >= PAYMENTS, "bank B has the messages")


def test_a_settled_payment_is_asked_back_and_an_unknown_one_is_not(hub: LocalHub) -> None:
    (uetr,) = new_uetrs(1)
    wait_for(lambda: "ACSC" in ask(hub, payment(uetr)), "the payment is settled")
    recall = payment(uetr, name="camt.056.001.08").replace(b"<Id>M-1</Id>", b"<Id>R-1</Id>")
    assert "<Conf>PDCR</Conf>" in answered(hub, recall)
    (stranger,) = new_uetrs(1)
    recall = payment(stranger, name="camt.056.001.08").replace(b"<Id>M-1</Id>", b"<Id>R-2</Id>")
    assert "<Conf>RJCR</Conf>" in answered(hub, recall)
    assert "<TxSts>ACSC</TxSts>" in answered(hub, payment(uetr, name="pacs.028.001.03"))


def test_a_recall_that_the_payees_bank_declines_ends_with_its_reason(
    hubs: tuple[LocalHub, LocalHub],
) -> None:
    hub, other = hubs
    uetr, unknown = new_uetrs(2)
    wait_for(lambda: "ACSC" in ask(hub, payment(uetr)), "the payment is settled")
    wait_for(lambda: f"<UETR>{uetr}" in in_folder(other, "received"), "bank B has the payment")
    recall = payment(uetr, name="camt.056.001.08").replace(b"<Id>M-1</Id>", b"<Id>R-4</Id>")
    assert "<Conf>PDCR</Conf>" in answered(hub, recall)
    wait_for(lambda: f"<OrgnlUETR>{uetr}" in in_folder(other, "received"), "bank B has the recall")
    ask(other, payment(uetr, name="camt.029.001.09"))
    wait_for(lambda: "<Conf>RJCR</Conf>" in ask(hub, recall), "the recall ends")
    assert "<Cd>CUST</Cd>" in ask(hub, recall)
    stray = payment(unknown, name="camt.029.001.09")
    wait_for(lambda: "No payment with the UETR" in ask(other, stray), "it is refused")


def test_an_order_without_a_uetr_is_given_back_and_its_recall_ends(
    network: LocalNetwork, hubs: tuple[LocalHub, LocalHub]
) -> None:
    """Bank B identifies the order by the UETR that it arrived with."""
    hub, other = hubs
    before = received(network)
    orders = document("pain.001.001.09").replace("<Cdtr>", agent("CdtrAgt", "BANKFRPP") + "<Cdtr>")
    wait_for(lambda: ask(hub, orders.encode()).count(">ACSC<") == 2, "both orders are settled")

    def arrived() -> list[str]:
        texts = (file.read_text() for file in other.place("received").glob("*.xml"))
        return [re.findall("<UETR>(.*?)<", each)[0] for each in texts if "Anna Blau" in each]

    wait_for(lambda: len(arrived()) == 2, "bank B has the messages")
    uetr, kept = arrived()

    def back(uetr: str, amount: str) -> bytes:
        between = agent("InstgAgt", "BANKFRPP") + agent("InstdAgt", "BANKDEFF")
        return payment(uetr, amount, "pacs.004.001.09").replace(BETWEEN.encode(), between.encode())

    wait_for(lambda: "AM09" in ask(other, back(kept, "20.51")), "too much is not given back")
    wait_for(lambda: "ACSC" in ask(other, back(uetr, "20.00")), "the return is settled")
    assert received(network) == before + 2 * 20_50 - 20_00
    wait_for(lambda: f"<OrgnlUETR>{uetr}" in in_folder(hub, "received"), "bank A has the return")
    recall = payment(uetr, name="camt.056.001.08").replace(b"<Id>M-1</Id>", b"<Id>R-3</Id>")
    wait_for(lambda: "20.00 of 20.50 EUR was returned" in ask(hub, recall), "the recall ends")


def in_folder(hub: LocalHub, name: str) -> str:
    return "".join(file.read_text() for file in hub.place(name).glob("*.xml"))


def test_a_report_is_asked_for_and_answered(hub: LocalHub) -> None:
    asked = re.sub("<Acct>.*</Acct>|<RptgPrd>.*</RptgPrd>", "", document("camt.060.001.05"))
    request = asked.replace("camt.053", "camt.052").encode()
    wait_for(lambda: "<BkToCstmrAcctRpt>" in ask(hub, request), "the report comes")


def screening(hub: LocalHub, *words: str) -> dict:
    command = tallystick("fraud", "screening", *words, "--bank", hub.bank, "--json")
    done = subprocess.run(command, cwd=hub.folder, capture_output=True, text=True, check=False)
    assert done.stdout, done.stderr
    return json.loads(done.stdout)


@pytest.mark.slow
def test_both_banks_find_a_listed_name_in_a_message(hubs: tuple[LocalHub, LocalHub]) -> None:
    """Each bank's gateway passes the names to that bank's fraud service."""
    services = []
    try:
        for hub in hubs:
            (hub.folder / "fraud.toml").write_text('books = "books.toml"\nlisten = "127.0.0.1:0"\n')
            (hub.folder / "list.csv").write_text(
                "id,schema,name,aliases\nNK-1,Person,Oskel Varnik,\n"
            )
            screening(hub, "import", "opensanctions", "list.csv", "--name", "test")
            command = tallystick(
                "fraud", "run", "--config", str(hub.folder / "fraud.toml"), "--json"
            )
            services.append(
                ChildProcess.start("fraud", command, hub.folder / "fraud.log", announces=True)
            )
        for each in services:
            each.wait_for_announcement()
        message = payment(*new_uetrs(1)).replace(b"Boulangerie Petit", b"Oskel Varnick")
        # No limit row enforces screening on this network, so the payment settles.
        assert "ACSC" in answered(hubs[0], message)
        for hub in hubs:
            wait_for(lambda hub=hub: screening(hub, "status")["hits"]["open"] == 1, hub.bank)
    finally:
        for each in services:
            each.stop()
        for hub in hubs:
            screening(hub, "remove", "test")
    for hub in hubs:
        assert (
            "varnick" not in "".join(each.read_text() for each in hub.folder.glob("*.log")).lower()
        )


def test_a_stopped_hub_ends_in_order(hub: LocalHub) -> None:
    """This test must be the last in the module, because it leaves the shared gateway stopped."""
    assert hub.process is not None
    assert hub.process.stop(SIGTERM, 20) == 0
