"""Whether a payment goes between the accounts that its message means, as the ledger and our own directory of payees know them."""

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import BankTransfer, CustomerTransfer, Underlying
from tallystick.network.wire.genesis import account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.services.books.queries.name_lookup import people_of
from tallystick.services.books.read_snapshot import Look
from tallystick.services.iso.interbank.envelope import NotTaken, Passed
from tallystick.services.iso.interbank.message_validation import refusal
from tallystick.services.personal_data.payee_directory import mark_for

Directory = Callable[[Look, Collection[str]], Mapping[str, AccountId]]
"""(look, marks of accounts) → the ledger accounts that our directory of payees has for them."""

TOGETHER_MAX: Final = 500


def others(
    look: Look,
    sender: int,
    own: int,
    payments: Iterable[tuple[Passed, Message]],
    directory: Directory,
) -> dict[bytes, NotTaken]:
    """The payments that do not go from an account of the sending bank to the account with us that their message names, and why."""
    payments = list(payments)
    marks = [_payee_of(message) for _, message in payments]
    known, root = directory(look, {mark for mark in marks if mark}), _root(look, own)
    paid = {each for passed, _ in payments for each in (passed.payer, passed.payee)}
    banks = _banks(look, paid | set(known.values()))
    # For a payee at another bank we are an intermediary, and are paid at our own account.
    known = {mark: account for mark, account in known.items() if banks.get(account, own) == own}
    wrong = {}
    for (passed, _), mark in zip(payments, marks, strict=True):
        fault = _bank_fault(sender, own, passed, banks)
        if fault is None and mark is not None:
            fault = _payee_fault(passed.payee, known.get(mark), root)
        if fault is not None:
            wrong[bytes(passed.payment)] = refusal(passed.payment, *fault)
    return wrong


def _banks(look: Look, accounts: set[AccountId]) -> dict[bytes, int | None]:
    named = sorted(accounts)
    return {
        account: party.participant
        for at in range(0, len(named), TOGETHER_MAX)
        for account, party in people_of(look, named[at : at + TOGETHER_MAX]).items()
    }


def _bank_fault(
    sender: int, own: int, passed: Passed, banks: Mapping[bytes, int | None]
) -> tuple[str, str] | None:
    """Return code and sentence unless the payment goes from the sending bank to ours."""
    if passed.payer not in banks:
        return "", "the payer's account is not in this bank's books yet"
    if banks[passed.payer] != sender:
        return "AC02", f"the payment leaves an account that is not one of bank {sender}"
    if passed.payee not in banks:
        return "", "the payee's account is not in this bank's books yet"
    if banks[passed.payee] != own:
        return (
            "AC03",
            "the payment goes to an account of another bank than the one that gets its message",
        )
    return None


def _payee_fault(paid: bytes, meant: AccountId | None, root: AccountId) -> tuple[str, str] | None:
    """Return code and sentence unless the account is paid that the directory has, or our bank's own where it has none."""
    if paid == (root if meant is None else meant):
        return None
    if meant is None:
        sentence = "the payee's bank does not know whether the payee has the account that is paid: pay the bank's own account"
        return "AC03", sentence
    return "AC03", "the payment goes to another account than the payee's that its message names"


def _root(look: Look, bank: int) -> AccountId:
    """The bank's own account, where it is paid for all its customers."""
    return account_id(chain_of(genesis_hash(look.genesis)), ParticipantId(bank), 0)


def _payee_of(message: Message) -> str | None:
    """Return the mark of the payee's account in a customers' payment, empty if it has none. None where the message names no account."""
    content = message.content
    payment = content.covers if isinstance(content, BankTransfer) else content
    if not isinstance(payment, CustomerTransfer | Underlying):
        return None
    if payment.creditor_account is None:
        return None
    account = payment.creditor_account
    return mark_for(account.iban, payment.creditor_agent.bic, account.number) or ""
