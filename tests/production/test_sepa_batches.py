"""A SEPA batch with free-text addresses, with every control on."""

import re
import uuid
from dataclasses import replace
from datetime import UTC, datetime

from localnet import hub_messages
from localnet.hub_messages import RETURN, Order
from localnet.payment_hub import Status
from localnet.waiting import wait_until
from tests.operations.message_steps import (
    convert_to_sepa,
    find_related,
    render_transfer,
    submit_and_wait,
    wait_for_related,
)
from tests.unit.network.iso20022.samples import to_batch

ADDRESS = (
    "<PstlAdr><Ctry>DE</Ctry><AdrLine>Markt 1</AdrLine><AdrLine>53111 Bonn</AdrLine></PstlAdr>"
)


def wait_for_final_statuses(bank, order):
    def list_statuses():
        statuses = {message.status for message in find_related(bank, "out", "pacs.002", order)}
        return {status for status in statuses if status.code != "PDNG"}

    return wait_until(list_statuses, f"no status for {order.reference}")


def test_batch_is_paid_once_and_one_payment_is_recalled_and_returned(production):
    payer, payee = production.banks
    balance_minor = payer.fetch_balance_minor()
    orders = [
        Order(str(uuid.uuid4()), payer.hub.new_customer(), payee.hub.new_customer(), amount_minor)
        for amount_minor in (11_00, 12_00, 13_00)
    ]
    texts = [
        re.sub("<PstlAdr>.*?</PstlAdr>", ADDRESS, convert_to_sepa(render_transfer(order), order))
        for order in orders
    ]
    # The second batch repeats the first one's payments, so its new one shows that it was read.
    for count, batch in (2, texts[:2]), (3, texts[::-1]):
        payer.hub.submit(to_batch(*batch))
        for order in orders[:count]:
            assert wait_for_final_statuses(payer, order) == {Status("ACSC")}
    incoming = [wait_for_related(payee, "received", "pacs.008", order) for order in orders]
    assert [message.amount_minor for message in incoming] == [11_00, 12_00, 13_00]
    assert len({message.find("MsgId") for message in incoming}) == 3
    assert {message.find("Dbtr/PstlAdr/AdrLine") for message in incoming} == {"Markt 1"}

    order = orders[2]
    request = convert_to_sepa(hub_messages.render_status_request(order), order)
    assert submit_and_wait(payer, order, request).status == Status("ACSC")
    recall = convert_to_sepa(hub_messages.render_recall(order), order)
    assert submit_and_wait(payer, order, recall, "camt.029").find("Conf") == "PDCR"
    wait_for_related(payee, "received", "camt.056", order)
    refund = replace(order, debtor=order.creditor, creditor=order.debtor, message_type=RETURN)
    text = hub_messages.render_return(refund, datetime.now(UTC).date(), "FOCR")
    assert submit_and_wait(payee, order, convert_to_sepa(text, order)).status == Status("ACSC")
    wait_for_related(payer, "received", "pacs.004", order)
    assert payer.fetch_balance_minor() == balance_minor - 23_00
