"""Finds the ledger account that a payment goes to, and checks the account that an order debits.

The instructed agent is paid. If the payee directory lists the creditor's own ledger account at that
bank, that account is paid instead. In a customer's order, the instructed agent is the first
intermediary if it is in the directory, and otherwise the creditor's bank.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import (
    Account,
    Agent,
    BankTransfer,
    CustomerTransfer,
    Initiation,
    Return,
)
from tallystick.network.wire.genesis import Genesis, account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import AccountId
from tallystick.services.books.queries.name_lookup import bank_name, parties_by_account
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.iso.bank_codes import BankCodes, is_same_bank
from tallystick.services.iso.data_subjects import code_of
from tallystick.services.iso.payment_lookup import settled_with_uetr
from tallystick.services.iso.payment_routes import Route
from tallystick.services.iso.payment_status import OPEN, Verdict, refused
from tallystick.services.personal_data.identifiers import iban_mark, number_mark
from tallystick.services.personal_data.payee_directory import find
from tallystick.services.personal_data.payee_entry import bank_mark
from tallystick.services.personal_data.vault import Vault

MISSING_BIC: Final = "RC07"
UNKNOWN_BANK: Final = "RC04"
NOT_RECEIVED: Final = "AG09"

BEHIND_MS_MAX: Final = 120_000
"""If the newest indexed block is older than this, a missing payment may just not be indexed yet. An
idle network produces a block at least once a minute.
"""


class DirectoryMatch(NamedTuple):
    """An entry of the directory, with the bank that holds its ledger account."""

    account: AccountId
    bank: int
    agent: Agent
    """Identifies that bank in messages."""


Directory = Mapping[str, DirectoryMatch]
"""Directory entries by identifier."""


class Target(NamedTuple):
    """The account and banks that a message names as its destination."""

    account: Account | None = None
    creditor_agent: Agent | None = None
    via: Agent | None = None
    """The bank that the message says to pay, which may be the creditor's."""


class DirectoryRouter:
    """Routes payments using the bank's payee directory. Implements `Routing`."""

    def __init__(
        self,
        books: Books,
        vault: Vault,
        bank: int,
        now_ms: Callable[[], int],
        own: Agent | None = None,
        bank_codes: Mapping[str, str] | None = None,
    ) -> None:
        """Set up payment routing for one bank.

        Args:
            bank: The bank's participant id.
            own: The identifiers of the bank in ISO 20022 messages.
            bank_codes: BICs by national bank code, for orders that have only IBANs.
        """
        self._books = books
        self._vault = vault
        self._bank = bank
        self._now_ms = now_ms
        self._agent = own
        self._codes = BankCodes(bank_codes or {})
        self._own = _own_accounts(books.genesis)

    async def routes(self, messages: Sequence[Message]) -> list[Route | Verdict]:
        """Return each payment's route, or the status that explains why it has none."""
        targets = [self._target(message) for message in messages]
        sought = {mark for target in targets for mark in _marks(target)}
        sought |= {iban_mark(iban) for each in messages if (iban := _debited_iban(each))}
        directory = await self._books.ask(self._look_up, sought)
        found = []
        for message, target in zip(messages, targets, strict=True):
            if isinstance(message.content, Initiation):
                route = self._foreign_debit(message, directory) or _order_route(target, directory)
            else:
                route = _route(target, directory)
            if isinstance(message.content, Return):
                bank = route.bank if isinstance(route, Route) else None
                route = await self._books.ask(self._return_route, message.content, bank)
            found.append(route)
        return found

    def _return_route(
        self, look: ReadSnapshot, returned: Return, instructed: int | None
    ) -> Route | Verdict:
        """Return the route of a return, which leads to the payer of the original payment.

        Any bank can pay with a UETR that it has seen. The payment from the `instructed` bank is
        used, or the first one if the instructed agent is not in the directory.
        """
        uetr = returned.original.ids.uetr or ""
        # A return that was received is not returned again.
        came = settled_with_uetr(look, uetr, "pacs.008", "pacs.009")
        ours = [each for each in came if each.payee_bank == self._bank != each.payer_bank]
        ours.sort(key=lambda each: (each.payer_bank != instructed, each.position))
        bank = ours[0].payer_bank if ours else None
        if bank is None and self._now_ms() - look.as_of.time_ms > BEHIND_MS_MAX:
            return Verdict(
                OPEN,
                None,
                "The original payment was not found, but the books service is still catching up.",
            )
        if bank is None:
            return refused(NOT_RECEIVED, "This bank has not received a payment with this UETR.")
        if instructed not in (None, bank):
            return refused("AGNT", "InstdAgt is not the bank that made the original payment.")
        return Route(AccountId(ours[0].payer), bank, original=ours[0])

    def _target(self, message: Message) -> Target:
        match message.content:
            case CustomerTransfer() as payment:
                via = self._unless_own(payment.instructed)
                return Target(payment.creditor_account, payment.creditor_agent, via)
            case BankTransfer() as payment:
                next_bank = self._unless_own(payment.creditor_agent) or payment.creditor
                return Target(None, next_bank, self._unless_own(payment.instructed))
            case Return() as returned:
                return Target(None, self._unless_own(returned.instructed))
            case Initiation(batches=(batch,)) if batch.orders:
                order = batch.orders[0]
                account, agent = order.creditor_account, order.creditor_agent
                iban = account.iban if account is not None and not code_of(agent) else None
                if iban and (bic := self._codes.bic_of(iban)):
                    agent = Agent(bic, None, None, None, None)
                return Target(account, agent, self._unless_own(order.intermediary))
        return Target()

    def _unless_own(self, agent: Agent | None) -> Agent | None:
        """Return the given bank (an ISO 20022 agent), or None if it is the gateway's own bank. In
        that case the payment goes to the next bank in the chain.
        """
        return None if is_same_bank(agent, self._agent) else agent

    def _foreign_debit(self, order: Message, directory: Directory) -> Verdict | None:
        """Return a rejection if an order debits an account at another bank, otherwise None."""
        batches = order.content.batches if isinstance(order.content, Initiation) else ()
        if any(is_same_bank(each.debtor_agent, self._agent) is False for each in batches):
            return refused("AGNT", "DbtrAgt is another bank. Send the order to that bank.")
        iban, bic = _debited_iban(order), None if self._agent is None else self._agent.bic
        if iban is None:
            return None
        if (listed := directory.get(iban_mark(iban))) is not None:
            is_foreign = listed.bank != self._bank
        else:
            is_foreign = bic is not None and self._codes.excludes(iban, bic)
        text = "DbtrAcct is not an IBAN of this bank. Send the order to the bank that holds it."
        return refused("AC02", text) if is_foreign else None

    def _look_up(self, look: ReadSnapshot, marks: set[str]) -> Directory:
        """Return the directory entries for these identifiers whose accounts belong to a bank."""
        entries = find(look.connection, self._vault, self._bank, sorted(marks))
        payees = {mark: some[0].payee for mark, some in entries.items() if some}
        others = {each.account for each in payees.values()} - self._own.keys()
        found = parties_by_account(look, others) if others else {}
        banks = self._own | {account: party.participant for account, party in found.items()}
        return {
            mark: DirectoryMatch(payee.account, bank, _agent_of(payee.bic, bank_name(look, bank)))
            for mark, payee in payees.items()
            if (bank := banks.get(payee.account)) is not None
        }


def _route(target: Target, directory: Directory) -> Route | Verdict:
    """Return the route to the instructed bank, or to the creditor's if none is instructed."""
    customer = _first(directory, _account_marks(target))
    if (bank := _first(directory, _bank_marks(target.via))) is not None:
        paid: DirectoryMatch | None = customer if customer and customer.bank == bank.bank else bank
    elif target.via is None or is_same_bank(target.via, target.creditor_agent):
        paid = customer or _first(directory, _bank_marks(target.creditor_agent))
    elif code := code_of(target.via):
        return refused(UNKNOWN_BANK, f"InstdAgt {code} is not in the payee directory.")
    else:
        return refused(MISSING_BIC, "InstdAgt has neither a BIC nor a clearing system member id.")
    if paid is not None:
        return Route(paid.account, paid.bank)
    if not code_of(target.creditor_agent):
        text = "The payee's bank cannot be determined from the account. Add its BIC (CdtrAgt)."
        return refused(MISSING_BIC, text)
    return refused(UNKNOWN_BANK, "Neither the payee nor their bank is in the payee directory.")


def _order_route(target: Target, directory: Directory) -> Route | Verdict:
    """Return the route of a customer's order, with the agents for the resulting pacs.008."""
    if _first(directory, _bank_marks(target.via)) is None:
        target = target._replace(via=None)
    route = _route(target, directory)
    if isinstance(route, Verdict):
        return route
    agent, customer = target.creditor_agent, _first(directory, _account_marks(target))
    if not code_of(agent) and customer is not None:
        agent = customer.agent
    return replace(route, instructed=target.via, creditor_agent=agent)


def _first(directory: Directory, marks: Iterable[str]) -> DirectoryMatch | None:
    return next((directory[mark] for mark in marks if mark in directory), None)


def _marks(target: Target) -> list[str]:
    return [*_account_marks(target), *_bank_marks(target.creditor_agent), *_bank_marks(target.via)]


def _account_marks(target: Target) -> list[str]:
    account, code = target.account, code_of(target.creditor_agent)
    if account is not None and account.iban:
        return [iban_mark(account.iban)]
    return [number_mark(code, account.number)] if account and account.number and code else []


def _bank_marks(agent: Agent | None) -> list[str]:
    """Return a bank's identifiers, most specific first: the branch, then the head office."""
    if agent is None:
        return []
    codes = agent.bic, (agent.bic or "")[:8], code_of(replace(agent, bic=None))
    return [bank_mark(code) for code in codes if code]


def _debited_iban(message: Message) -> str | None:
    batches = message.content.batches if isinstance(message.content, Initiation) else ()
    return batches[0].debtor_account.iban if batches else None


def _agent_of(code: str, name: str) -> Agent:
    """Build an agent from a directory entry's bank code, or from the bank's name if it has none."""
    system, _, member = code.rpartition("/")
    if system:
        return Agent(None, None, system, member, None)
    return Agent(code or None, None, None, None, None if code else name or None)


def _own_accounts(genesis: Genesis) -> dict[bytes, int | None]:
    """Map each bank's root account to the bank's participant id."""
    chain = chain_of(genesis_hash(genesis))
    return {account_id(chain, each.id, 0): int(each.id) for each in genesis.participants}
