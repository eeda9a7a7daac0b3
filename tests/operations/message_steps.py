"""Messages as other systems send them, and the final reconciliation of all hubs."""

import uuid
from collections import Counter
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

from localnet import hub_messages
from localnet.hub_messages import NAMESPACE, RETURN, TRANSFER, Order
from localnet.payment_hub import FINAL_STATUSES, Message, Status
from localnet.production_bank import ProductionBank
from localnet.waiting import wait_until
from tests.operations.operated_network import OperatedNetwork

OPENING_MINOR = 1_000_000_00
LATER_VERSION = "pacs.008.001.12"


def create_order(payer: ProductionBank, payee: ProductionBank, amount_minor: int) -> Order:
    customers = payer.hub.new_customer(), payee.hub.new_customer()
    payer.hub.orders.append(Order(str(uuid.uuid4()), *customers, amount_minor))
    return next(order for order in payer.hub.orders if order.debtor is customers[0])


def render_transfer(order: Order) -> str:
    return hub_messages.render_transfer(order, datetime.now(UTC).date())


def find_related(bank: ProductionBank, folder: str, kind: str, order: Order) -> list[Message]:
    """Return the messages about a payment by its end-to-end id, which SEPA messages have too."""
    return [
        message
        for message in bank.hub.find_messages(folder, kind=kind)
        if f"E{order.reference}" in (message.find("EndToEndId"), message.find("OrgnlEndToEndId"))
    ]


def wait_for_related(bank: ProductionBank, folder: str, kind: str, order: Order) -> Message:
    problem = f"{bank.name} has no {kind} for {order.reference} in {folder}"
    return wait_until(lambda: find_related(bank, folder, kind, order), problem)[0]


def submit_and_wait(bank: ProductionBank, order: Order, text: str, kind="pacs.002") -> Message:
    """Submit a message about a payment, and return the next response that is not `PDNG`."""
    earlier = find_related(bank, "out", kind, order)
    list_refusals = partial(bank.hub.find_messages, "out", kind="admi.002")
    refusal_count = len(list_refusals())
    bank.hub.submit(text)

    def find_responses() -> list[Message]:
        assert [refusal.content for refusal in list_refusals()[refusal_count:]] == []
        responses = find_related(bank, "out", kind, order)
        return [new for new in responses if new not in earlier and new.status.code != "PDNG"]

    return wait_until(find_responses, f"no {kind} for {order.reference}")[0]


def send_later_version_with_t2_header(network: OperatedNetwork) -> None:
    payer, payee = network.production.bank_b, network.production.bank_a
    order = create_order(payer, payee, 2_012_00)
    sender, receiver = (
        f"<FIId><FinInstnId><BICFI>{bank.bic}</BICFI></FinInstnId></FIId>"
        for bank in (payer, payee)
    )
    header = (
        f'<AppHdr xmlns="{NAMESPACE}head.001.001.01"><Fr>{sender}</Fr><To>{receiver}</To>'
        f"<BizMsgIdr>{order.message_id}</BizMsgIdr><MsgDefIdr>{LATER_VERSION}</MsgDefIdr>"
        f"<CreDt>{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}</CreDt></AppHdr>"
    )
    document = render_transfer(order).replace(TRANSFER, LATER_VERSION)
    response = submit_and_wait(payer, order, f"<Envelope>{header}{document}</Envelope>")
    assert (response.status, response.find("OrgnlMsgNmId")) == (Status("ACSC"), LATER_VERSION)
    assert b"head.001.001.01" in response.content
    assert payee.hub.wait_for_incoming(order).find("Dbtr/Nm") == order.debtor.name


def convert_to_sepa(text: str, order: Order, keeps_uetr: bool = False) -> str:
    """Identify the payment by its debtor agent and a `TxId`."""
    for prefix in ("", "Orgnl"):
        uetr = f"<{prefix}UETR>{order.uetr}</{prefix}UETR>"
        transaction_id = f"<{prefix}TxId>T{order.reference}</{prefix}TxId>"
        text = text.replace(uetr, transaction_id + uetr * keeps_uetr)
    agent = f"<DbtrAgt><FinInstnId><BICFI>{order.debtor.bic}</BICFI></FinInstnId></DbtrAgt>"
    return text.replace("</TxInf>", f"<OrgnlTxRef>{agent}</OrgnlTxRef></TxInf>")


def send_sepa_payment(network: OperatedNetwork) -> Order:
    """Pay without a UETR, and send the payment again with one."""
    payer, payee = network.production.banks[:2]
    order = create_order(payer, payee, 3_014_00)
    text = convert_to_sepa(render_transfer(order), order)
    assert submit_and_wait(payer, order, text).status == Status("ACSC")
    list_refusals = partial(payer.hub.find_messages, "out", kind="admi.002")
    earlier = list_refusals()
    payer.hub.submit(convert_to_sepa(render_transfer(order), order, keeps_uetr=True))
    (refusal,) = wait_until(lambda: [new for new in list_refusals() if new not in earlier])
    assert refusal.find("RjctgPtyRsn") == "AM05"
    incoming = wait_for_related(payee, "received", "pacs.008", order)
    assert (incoming.uetr, incoming.find("TxId")) == ("", f"T{order.reference}")
    return order


def recall_and_return_sepa_payment(network: OperatedNetwork, order: Order) -> None:
    payer, payee = network.production.banks[:2]
    for text in (hub_messages.render_status_request(order), render_transfer(order)):
        request = convert_to_sepa(text, order)
        request = request.replace(f"<MsgId>{order.message_id}", "<MsgId>AGAIN")
        assert submit_and_wait(payer, order, request).status == Status("ACSC")
    recall = convert_to_sepa(hub_messages.render_recall(order), order)
    assert submit_and_wait(payer, order, recall, "camt.029").find("Conf") == "PDCR"
    wait_for_related(payee, "received", "camt.056", order)
    refund = replace(order, debtor=order.creditor, creditor=order.debtor, message_type=RETURN)
    payee.hub.orders.append(refund)
    text = hub_messages.render_return(refund, datetime.now(UTC).date(), "FOCR")
    assert submit_and_wait(payee, order, convert_to_sepa(text, order)).status == Status("ACSC")


def reconcile(network: OperatedNetwork) -> None:
    """Require that each order has settled and was delivered once, and that balances, notifications
    and reports agree with the orders.
    """
    with network.lock:
        network.paying_banks = []
    banks = {bank.bic: bank for bank in network.production.banks}
    amounts = {bic: Counter([OPENING_MINOR]) for bic in banks}
    orders = [order for bank in banks.values() for order in bank.hub.orders]
    for order in orders:
        wait_for_related(banks[order.creditor.bic], "received", order.message_type[:8], order)
        amounts[order.debtor.bic][-order.amount_minor] += 1
        amounts[order.creditor.bic][order.amount_minor] += 1
    for bic, bank in banks.items():
        _reconcile_bank(bank, amounts[bic], [o for o in orders if o.creditor.bic == bic])


def _reconcile_bank(bank: ProductionBank, amounts: Counter, incoming: list[Order]) -> None:
    def list_final_statuses() -> set[tuple[str, Status]]:
        return {
            (message.find("OrgnlEndToEndId"), message.status)
            for message in bank.hub.find_messages("out", kind="pacs.002")
            if message.status.code in FINAL_STATUSES
        }

    def count_bookings() -> Counter:
        notifications = bank.hub.find_messages("booked")
        return Counter(entry.amount_minor for file in notifications for entry in file.bookings)

    statuses = {(f"E{order.reference}", Status("ACSC")) for order in bank.hub.orders}
    wait_until(lambda: list_final_statuses() >= statuses, f"{bank.name} lacks statuses")
    wait_until(lambda: count_bookings() >= amounts, f"{bank.name} lacks notifications")
    assert (list_final_statuses(), count_bookings()) == (statuses, amounts)
    delivered = [message.amount_minor for message in bank.hub.find_messages("received")]
    assert sorted(filter(None, delivered)) == sorted(order.amount_minor for order in incoming)
    balance_minor = sum(amounts.elements())
    assert bank.fetch_balance_minor() == balance_minor
    assert bank.hub.request_report("camt.052").closing_minor == balance_minor
