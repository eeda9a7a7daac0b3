"""An approver first sees who is paid, and can still read every term."""

from tallystick.services.books.payments.approvals.summary import (
    build_title,
    iter_main_terms,
    list_all_terms,
)
from tallystick.wallet.core.approval_terms import Description, Label, NamedAccount
from tallystick.wallet.history.approval_messages import MessageSummary, add_message_facts

ACCOUNT = "ab" * 20
PAYMENT = Description(
    "Pay 5.00 EUR to Birch",
    (
        (Label.TO, f"Birch, account {ACCOUNT}"),
        ("Not before", "noon"),
        ("ID", "cd" * 32),
        ("Valid until", "midnight"),
    ),
    {Label.TO: NamedAccount("Birch", bytes.fromhex(ACCOUNT))},
    "5.00 EUR",
)


def test_gateway_payment_leads_with_its_creditor() -> None:
    facts = ("Creditor", "Door to Door"), ("Creditor's account", "FR76"), ("UETR", "1234")
    message = MessageSummary("", "Door to Door", "", facts)
    description = add_message_facts(PAYMENT, message)
    assert build_title(description, message) == "Pay 5.00 EUR to Door to Door"
    assert list(iter_main_terms(description, message)) == [
        ("Creditor", "Door to Door", "FR76"),
        ("Paid through", "Birch · ababab…abab", ""),
        ("Not before", "noon", ""),
    ]
    assert list_all_terms(description) == [*description.facts[:-1], ("Approve by", "midnight")]


def test_reference_cannot_pose_as_the_payees_account() -> None:
    reference = "Alder, account 12"
    assert list(iter_main_terms(PAYMENT.with_reference(reference)))[:2] == [
        ("Reference", reference, ""),
        ("To", "Birch", ACCOUNT),
    ]
