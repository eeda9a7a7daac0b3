"""A bank's ISO 20022 gateway on a real network, in normal operation and with crashes in the middle
of a file.
"""

import json
import re
import subprocess
import time
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from signal import SIGTERM

import pytest

from localnet.gateway import (
    LISTED_NAME,
    LocalGateway,
    open_root_wallet,
    set_up_gateways,
)
from localnet.network import LocalNetwork, tallystick_command
from localnet.waiting import wait_until
from tallystick.network.iso20022.messages import read
from tests.e2e.gateway.stepped_gateway import read_statuses
from tests.unit.network.iso20022.samples import INTERBANK_AGENTS, UETR, agent_xml, sample_document

PAYMENTS = 200


def build_message(uetr: str, amount: str = "1.00", name: str = "pacs.008.001.08") -> bytes:
    return sample_document(name).replace(UETR, uetr).replace("1250.75", amount).encode()


def new_uetrs(count: int) -> list[str]:
    return [str(uuid.uuid4()) for _ in range(count)]


def join_messages(messages: list[bytes]) -> bytes:
    return b"<All>" + b"".join(messages) + b"</All>"


def wait_for_bookings(hub: LocalGateway, uetrs: list[str]) -> dict[str, int]:
    """Wait for as many camt.054 notifications as payments, and return the count for each
    payment.
    """

    def count_bookings() -> Counter[str]:
        texts = [file.read_text() for file in hub.place("booked").glob("*.xml")]
        counts = Counter(uetr for text in texts for uetr in re.findall("<UETR>(.*?)</UETR>", text))
        return Counter({uetr: counts[uetr] for uetr in uetrs if uetr in counts})

    wait_until(lambda: count_bookings().total() >= len(uetrs), "notifications are missing")
    return dict(count_bookings())


@pytest.fixture(scope="module")
def hubs(network: LocalNetwork) -> Iterator[tuple[LocalGateway, LocalGateway]]:
    """The running gateways of bank A, which is funded, and bank B."""
    gateways = LocalGateway(network, "bank-a"), LocalGateway(network, "bank-b")
    set_up_gateways(*gateways)
    with open_root_wallet(network, "central-bank") as issuer:
        assert issuer.issue(gateways[0].account, "100000.00", "EUR")
    with ExitStack() as stack:
        for gateway in gateways:
            stack.callback(gateway.stop)
            gateway.start()
        yield gateways


@pytest.fixture
def hub(hubs: tuple[LocalGateway, LocalGateway]) -> LocalGateway:
    return hubs[0]


def get_payee_balance(network: LocalNetwork) -> int:
    """Return bank B's balance in euro cents."""
    with LocalGateway(network, "bank-b").open_wallet() as bank:
        return bank.balance(confirmed=True).minor.get("EUR", 0)


def test_posted_message_settles_and_duplicate_gets_same_response(
    network: LocalNetwork, hubs: tuple[LocalGateway, LocalGateway]
) -> None:
    """The payee's bank receives the same message once the payment has settled."""
    hub, payee_hub = hubs
    (uetr,) = new_uetrs(1)
    balance_before = get_payee_balance(network)
    wait_until(lambda: "ACSC" in post_message(hub, build_message(uetr)))
    first_response = hub.call("POST", "/v1/iso20022", build_message(uetr))
    assert hub.call("POST", "/v1/iso20022", build_message(uetr)) == first_response
    assert hub.call("GET", f"/v1/iso20022/{uetr}") == first_response
    wait_until(lambda: "<RjctgPtyRsn>AM05<" in post_message(hub, build_message(uetr, "2.00")))
    assert get_payee_balance(network) == balance_before + 100
    assert wait_for_bookings(hub, [uetr]) == {uetr: 1}
    (position,) = re.findall("<ClrSysRef>(.*?)</ClrSysRef>", first_response[1].decode())
    assert len(list(hub.place("booked").glob(f"054-{position}-*.xml"))) == 1
    wait_until(lambda: any(payee_hub.place("received").glob("*.xml")))
    (file,) = payee_hub.place("received").glob("*.xml")
    (message,) = read([file.read_bytes()])
    (sent,) = read([build_message(uetr)])
    assert message.content == sent.content


def post_message(hub: LocalGateway, message: bytes) -> str:
    code, body = hub.call("POST", "/v1/iso20022", message)
    assert code == 200, body
    return body.decode()


def post_until_final(hub: LocalGateway, message: bytes) -> str:
    """Resend a message until the response has a status other than PDNG, and return that response.

    A request waits only a few seconds, so a slow gateway returns PDNG or no status.
    """
    final_status = re.compile("<(TxSts|Conf)>(?!PDNG)")
    return wait_until(lambda: final_status.search(post_message(hub, message))).string


def are_all_settled(hub: LocalGateway, uetrs: list[str]) -> bool:
    statuses_by_uetr = read_statuses(hub) if len(hub.answers()) >= len(uetrs) else {}
    return all("ACSC" in statuses_by_uetr.get(uetr, ()) for uetr in uetrs)


def test_each_order_is_paid_once_despite_crashes_mid_file(
    network: LocalNetwork, hubs: tuple[LocalGateway, LocalGateway]
) -> None:
    hub, payee_hub = hubs
    uetrs = new_uetrs(PAYMENTS)
    balance_before = get_payee_balance(network)
    hub.hand_in("day.xml", join_messages([build_message(uetr) for uetr in uetrs]))
    time.sleep(0.7)  # the exact moment must not matter
    hub.kill()
    hub.start()
    follower = next(name for name in network.members if name != network.find_leader())
    network.kill(follower)
    hub.kill(books=True)
    hub.hand_in("again.xml", join_messages([build_message(uetr) for uetr in uetrs]))
    hub.start()
    network.start(follower)
    wait_until(lambda: are_all_settled(hub, uetrs))
    statuses_by_uetr = read_statuses(hub)
    assert all(statuses_by_uetr[uetr].count("ACSC") == 1 for uetr in uetrs)
    assert not any("RJCT" in statuses_by_uetr[uetr] for uetr in uetrs)
    assert get_payee_balance(network) == balance_before + 100 * PAYMENTS
    assert wait_for_bookings(hub, uetrs) == dict.fromkeys(uetrs, 1)
    received_dir = payee_hub.place("received")
    wait_until(lambda: len(list(received_dir.glob("*.xml"))) >= PAYMENTS)


def test_recall_is_pending_if_settled_and_rejected_if_unknown(hub: LocalGateway) -> None:
    (uetr,) = new_uetrs(1)
    wait_until(lambda: "ACSC" in post_message(hub, build_message(uetr)))
    recall = build_message(uetr, name="camt.056.001.08").replace(b"<Id>M-1</Id>", b"<Id>R-1</Id>")
    assert "<Conf>PDCR</Conf>" in post_until_final(hub, recall)
    (unknown_uetr,) = new_uetrs(1)
    recall = build_message(unknown_uetr, name="camt.056.001.08").replace(
        b"<Id>M-1</Id>", b"<Id>R-2</Id>"
    )
    assert "<Conf>RJCR</Conf>" in post_until_final(hub, recall)
    assert "<TxSts>ACSC</TxSts>" in post_until_final(
        hub, build_message(uetr, name="pacs.028.001.03")
    )


def test_declined_recall_ends_with_payee_banks_reason(
    hubs: tuple[LocalGateway, LocalGateway],
) -> None:
    hub, payee_hub = hubs
    uetr, unknown_uetr = new_uetrs(2)
    wait_until(lambda: "ACSC" in post_message(hub, build_message(uetr)))
    wait_until(lambda: f"<UETR>{uetr}" in read_folder_text(payee_hub, "received"))
    recall = build_message(uetr, name="camt.056.001.08").replace(b"<Id>M-1</Id>", b"<Id>R-4</Id>")
    assert "<Conf>PDCR</Conf>" in post_until_final(hub, recall)
    wait_until(lambda: f"<OrgnlUETR>{uetr}" in read_folder_text(payee_hub, "received"))
    post_message(payee_hub, build_message(uetr, name="camt.029.001.09"))
    wait_until(lambda: "<Conf>RJCR</Conf>" in post_message(hub, recall))
    assert "<Cd>CUST</Cd>" in post_message(hub, recall)
    stray = build_message(unknown_uetr, name="camt.029.001.09")
    wait_until(lambda: "No payment with the UETR" in post_message(payee_hub, stray))


def test_order_without_uetr_can_be_returned_and_recalled(
    network: LocalNetwork, hubs: tuple[LocalGateway, LocalGateway]
) -> None:
    """Bank B identifies the order by the UETR that it arrived with."""
    hub, payee_hub = hubs
    balance_before = get_payee_balance(network)
    orders = sample_document("pain.001.001.09").replace(
        "<Cdtr>", agent_xml("CdtrAgt", "BANKFRPP") + "<Cdtr>"
    )
    wait_until(lambda: post_message(hub, orders.encode()).count(">ACSC<") == 2)

    def list_arrived_uetrs() -> list[str]:
        texts = (file.read_text() for file in payee_hub.place("received").glob("*.xml"))
        return [re.findall("<UETR>(.*?)<", text)[0] for text in texts if "Anna Blau" in text]

    wait_until(lambda: len(list_arrived_uetrs()) == 2)
    uetr, kept_uetr = list_arrived_uetrs()

    def build_return(uetr: str, amount: str) -> bytes:
        agents = agent_xml("InstgAgt", "BANKFRPP") + agent_xml("InstdAgt", "BANKDEFF")
        return build_message(uetr, amount, "pacs.004.001.09").replace(
            INTERBANK_AGENTS.encode(), agents.encode()
        )

    wait_until(lambda: "AM09" in post_message(payee_hub, build_return(kept_uetr, "20.51")))
    wait_until(lambda: "ACSC" in post_message(payee_hub, build_return(uetr, "20.00")))
    assert get_payee_balance(network) == balance_before + 2 * 20_50 - 20_00
    wait_until(lambda: f"<OrgnlUETR>{uetr}" in read_folder_text(hub, "received"))
    recall = build_message(uetr, name="camt.056.001.08").replace(b"<Id>M-1</Id>", b"<Id>R-3</Id>")
    wait_until(lambda: "20.00 of 20.50 EUR was returned" in post_message(hub, recall))


def read_folder_text(hub: LocalGateway, name: str) -> str:
    return "".join(file.read_text() for file in hub.place(name).glob("*.xml"))


def test_report_request_returns_account_report(hub: LocalGateway) -> None:
    template = re.sub(
        "<Acct>.*</Acct>|<RptgPrd>.*</RptgPrd>", "", sample_document("camt.060.001.05")
    )
    request = template.replace("camt.053", "camt.052").encode()
    wait_until(lambda: "<BkToCstmrAcctRpt>" in post_message(hub, request))


def run_screening_command(hub: LocalGateway, *args: str) -> dict:
    command = tallystick_command("fraud", "screening", *args, "--bank", hub.bank, "--json")
    result = subprocess.run(command, cwd=hub.folder, capture_output=True, text=True, check=False)
    assert result.stdout, result.stderr
    return json.loads(result.stdout)


def test_both_banks_flag_sanctioned_name_in_message(
    hubs: tuple[LocalGateway, LocalGateway],
) -> None:
    """Each bank's gateway passes the names to that bank's fraud service."""
    (uetr,) = new_uetrs(1)
    message = build_message(uetr).replace(b"Boulangerie Petit", LISTED_NAME.encode())
    # No limit row enforces screening on this network, so the payment settles.
    assert "ACSC" in post_until_final(hubs[0], message)
    for hub in hubs:
        wait_until(lambda hub=hub: run_screening_command(hub, "status")["hits"]["open"] == 1)
        assert LISTED_NAME.lower() not in (hub.folder / "hub.log").read_text().lower()
    assert uetr not in read_folder_text(hubs[1], "received")


def test_gateway_exits_cleanly_on_sigterm(hub: LocalGateway) -> None:
    """This test must be the last in the module, because it leaves the shared gateway stopped."""
    assert hub.process is not None
    assert hub.process.stop(SIGTERM, 20) == 0
