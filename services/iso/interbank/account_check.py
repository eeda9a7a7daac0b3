"""Checks an incoming payment's accounts against its message, the ledger and the payee directory."""

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import BankTransfer, CustomerTransfer, Underlying
from tallystick.network.wire.genesis import account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.services.books.queries.name_lookup import parties_by_account
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.iso.interbank.envelope import AnnouncedPayment, RejectedMessage
from tallystick.services.iso.interbank.message_validation import refusal
from tallystick.services.personal_data.payee_directory import mark_for

Directory = Callable[[ReadSnapshot, Collection[str]], Mapping[str, AccountId]]
"""Maps account identifiers to the ledger accounts in this bank's payee directory."""

ACCOUNTS_PER_QUERY: Final = 500


def account_mismatches(
    look: ReadSnapshot,
    sender: int,
    own: int,
    payments: Iterable[tuple[AnnouncedPayment, Message]],
    directory: Directory,
) -> dict[bytes, RejectedMessage]:
    """Return a rejection for each payment whose accounts do not match its message.

    A payment must go from an account of the sending bank to the account at this bank that its
    message names.
    """
    payments = list(payments)
    marks = [_payee_of(message) for _, message in payments]
    known, root = directory(look, {mark for mark in marks if mark}), _root(look, own)
    paid = {each for passed, _ in payments for each in (passed.payer, passed.payee)}
    banks = _banks(look, paid | set(known.values()))
    # If the payee is at another bank, this bank is an intermediary and is paid at its root account.
    known = {mark: account for mark, account in known.items() if banks.get(account, own) == own}
    wrong = {}
    for (passed, _), mark in zip(payments, marks, strict=True):
        fault = _bank_fault(sender, own, passed, banks)
        if fault is None and mark is not None:
            fault = _payee_fault(passed.payee, known.get(mark), root)
        if fault is not None:
            wrong[bytes(passed.payment)] = refusal(passed.payment, *fault)
    return wrong


def _banks(look: ReadSnapshot, accounts: set[AccountId]) -> dict[bytes, int | None]:
    named = sorted(accounts)
    return {
        account: party.participant
        for at in range(0, len(named), ACCOUNTS_PER_QUERY)
        for account, party in parties_by_account(look, named[at : at + ACCOUNTS_PER_QUERY]).items()
    }


def _bank_fault(
    sender: int, own: int, passed: AnnouncedPayment, banks: Mapping[bytes, int | None]
) -> tuple[str, str] | None:
    """Return a reason code and message unless the payment goes from the sending bank to this
    one.
    """
    if passed.payer not in banks:
        return "", "the receiving bank has not indexed the payer's account yet"
    if banks[passed.payer] != sender:
        return "AC02", f"the debited account does not belong to bank {sender}"
    if passed.payee not in banks:
        return "", "the receiving bank has not indexed the payee's account yet"
    if banks[passed.payee] != own:
        return (
            "AC03",
            "the credited account does not belong to the bank that received the message",
        )
    return None


def _payee_fault(paid: bytes, meant: AccountId | None, root: AccountId) -> tuple[str, str] | None:
    """Return a reason code and message if the payment credits the wrong account.

    The right account is the one in the payee directory, or the bank's root account if there is
    none.
    """
    if paid == (root if meant is None else meant):
        return None
    if meant is None:
        sentence = (
            "the payee's bank cannot match the credited account to the payee; pay its root "
            "account instead"
        )
        return "AC03", sentence
    return "AC03", "the credited account does not belong to the payee named in the message"


def _root(look: ReadSnapshot, bank: int) -> AccountId:
    """Return a bank's root account, which receives payments on behalf of its customers."""
    return account_id(chain_of(genesis_hash(look.genesis)), ParticipantId(bank), 0)


def _payee_of(message: Message) -> str | None:
    """Return the identifier of the payee's account in a customer payment.

    The result is empty if no identifier can be derived, and None if the message names no account.
    """
    content = message.content
    payment = content.covers if isinstance(content, BankTransfer) else content
    if not isinstance(payment, CustomerTransfer | Underlying):
        return None
    if payment.creditor_account is None:
        return None
    account = payment.creditor_account
    return mark_for(account.iban, payment.creditor_agent.bic, account.number) or ""
