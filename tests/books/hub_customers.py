"""Alder Bank with a gateway that pays for the customers of its hub, and a fraud service, all in one
process on a test ledger.
"""

import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

from sqlalchemy import insert, update

from localnet.waiting import TIMEOUT_S
from tallystick.contracts.aml.measures.assessments import MONITORING
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.iso20022.values import Agent
from tallystick.network.proofs.governance_records import ATTESTER, SETTLEMENT_ACCOUNT
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import ChangePolicy, LinkCustomer, NewRole, Payment
from tallystick.network.wire.transactions.controls import LimitRow, LimitSet
from tallystick.network.wire.transactions.envelope import NO_ACCOUNT
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.database.blocks.block_ranges import store_ranges
from tallystick.services.database.store.customer_payments import (
    CustomerPayment,
    add_customer_payments,
)
from tallystick.services.database.tables.fraud import HISTORY_HEADS
from tallystick.services.database.tables.gateway import GATEWAY
from tallystick.services.database.visibility import Officer, Viewer, require_officer
from tallystick.services.fraud.attestations import ScoreAttester
from tallystick.services.fraud.monitoring.monitor import RuleMonitor
from tallystick.services.fraud.score_recorder import ResultBuffer, read_recorded_position
from tallystick.services.fraud.score_requests import ScoreRequestHandler
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.stream_scorer import ScoringStream
from tallystick.services.iso.interbank.envelope import AnnouncedPayment, MessageAcknowledgement
from tallystick.services.iso.messages.customer_limits import CustomerLimit, LimitTable
from tallystick.services.iso.messages.message_ids import derive_message_key
from tallystick.services.iso.payment.customer_check import CustomerCheck, OutgoingPayment
from tallystick.services.iso.reports.message_lookup import instructed_amount
from tallystick.services.iso.reports.message_source import GatewayMessages
from tallystick.services.iso.store import interbank_store, message_store
from tallystick.services.iso.store.customers import identify_customers
from tallystick.services.iso.store.interbank_store import Key, NewMessage, Side, State
from tallystick.services.iso.store.stored_messages import encrypt_messages
from tallystick.services.sql.connections import Database
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.block_ranges import iter_encoded_ranges
from tests.books.ledgers import ALDER, BIRCH, FakeLedger
from tests.books.page_client import PagesHarness
from tests.sim.crypto import derive_spend_key
from tests.unit.network.iso20022 import samples
from tests.unit.services.fraud.rule_files import parse_text
from tests.unit.services.fraud.screening.screening_bank import ScreeningBank, screening_bank

OWN_AGENT = Agent("BANKDEFF", None, "DEBLZ", "37040044", None)
ERIKA = "Erika Mustermann", "DE02120300000000202051"
MAX = "Max Beispiel", "DE02500105170137075030"
BAKER = "Boulangerie Petit", "FR1420041010050500013M02606"
HOLD = 2


def party_xml(role: str, name: str, account: str) -> str:
    """Return a party. An account that is not a compact IBAN is written as another id."""
    is_iban = account[:2].isupper() and account[:2].isalpha() and account.isalnum()
    identifier = f"<IBAN>{account}</IBAN>" if is_iban else f"<Othr><Id>{account}</Id></Othr>"
    return samples.party_xml(role, name) + f"<{role}Acct><Id>{identifier}</Id></{role}Acct>"


def make_order(debtor, amount: int, creditor=BAKER, agent: str = "", name="pacs.008.001.08"):
    """Return a payment of whole dollars. `agent` replaces the XML of the debtor's bank."""
    customers = (
        party_xml("Dbtr", *debtor)
        + (agent or samples.agent_xml("DbtrAgt", "BANKDEFF"))
        + samples.agent_xml("CdtrAgt", "BANKFRPP")
        + party_xml("Cdtr", *creditor)
    )
    text = samples.sample_document(name).replace(samples.UETR, str(uuid.uuid4()))
    if name.startswith("pacs.009"):
        text = text.replace(f"<UndrlygCstmrCdtTrf>{samples.CUSTOMERS}</UndrlygCstmrCdtTrf>", "")
    text = text.replace(samples.CUSTOMERS, customers).replace('"EUR">1250.75', f'"USD">{amount}')
    message = samples.parse_single_message(text)
    amount = instructed_amount(message)
    return OutgoingPayment(derive_message_key(message), message, amount, 2, may_hold=True)


class HubBank:
    def __init__(self, folder: Path, level: int = NEWEST) -> None:
        self.folder = folder
        self.ledger = ledger = FakeLedger(level=level)
        self.settlement, self.attester, self.checking, self.savings = (
            ledger.open(ALDER) for _ in range(4)
        )
        self.birch = ledger.get_root_holder(BIRCH)
        payers = self.settlement, self.checking, self.savings, self.birch
        ledger.seal(*(ledger.make_issue(payer, 90_000_00) for payer in payers))
        self.monitor = RuleMonitor()
        self.set_rules("amount > 1,000,000")
        self.limits = LimitTable()
        self.officer: Officer = require_officer(Viewer("olga", participant=ALDER), compliance=True)

    def sign(self, kind, sender, id_=None, **fields) -> bytes:
        draft = kind(**self.ledger._next_common_fields(sender, id_), **fields)
        return self.ledger.purse.sign(draft, sender.key)

    def change(self, kind, **fields) -> None:
        (outcome,) = self.ledger.seal(self.sign(kind, self.ledger.get_root_holder(ALDER), **fields))
        assert outcome.status == Status.SETTLED, outcome

    def set_up_ledger(self, if_missing: int) -> None:
        holders = {ATTESTER: self.attester, SETTLEMENT_ACCOUNT: self.settlement}
        roles = tuple(NewRole(role, holder.account, 0, ZERO) for role, holder in holders.items())
        rows = (LimitRow(MONITORING.number, 0, False, 0, HOLD, if_missing),)
        sets = (LimitSet("USD", 2, NO_ACCOUNT, rows, ZERO),)
        nothing = {"limits": (), "tiers": (), "assets": ()}
        self.change(ChangePolicy, for_bank=True, roles=roles, limit_sets=sets, **nothing)

    def link_accounts(self) -> None:
        holders = tuple(sorted((self.checking.account, self.savings.account)))
        self.change(LinkCustomer, customer=b"c" * 32, holders=holders)

    def set_rules(self, *conditions: str, fields: str = "") -> None:
        when = ", ".join(f'"{condition}"' for condition in conditions)
        text = f'bank = {ALDER}\n[[rule]]\nname = "test"\nasset = "USD"\n{fields}\nwhen = [{when}]'
        self.monitor.active = {ALDER: parse_text(text)}

    def set_limits(self, *limits: CustomerLimit) -> None:
        self.limits = LimitTable(limits, "BANKDEFF")
        assert not self.limits.errors

    async def connect(self, screening: ScreeningBank) -> None:
        database = screening.database
        self.screening, self.books, self.vault = screening, screening.books, screening.vault
        self.database, self.height = database, len(self.ledger.blocks)
        self.books.messages = GatewayMessages()
        owner = {"number": 1, "bank": ALDER, "account": self.settlement.account}
        statement = insert(GATEWAY).values(**owner, holder=b"", renewed_ms=0)
        await database.write(lambda connection: connection.execute(statement).rowcount)
        await self.restart_service(with_state=False)

    async def restart_service(self, with_state: bool = True) -> None:
        if not with_state:
            retire = update(HISTORY_HEADS).values(state="retired")
            await self.database.write(lambda connection: connection.execute(retire).rowcount)
        position, scorer = await self.database.read(read_recorded_position), PaymentScorer()
        signer = LocalSigner(derive_spend_key(self.attester.key).secret)
        attester = ScoreAttester(self.ledger.genesis, self.attester.account, signer)
        self.handler = ScoreRequestHandler(self.books, scorer, attester, self.monitor)
        results = ResultBuffer(position, 10_001, self.vault)
        self.stream = ScoringStream(self.books, scorer, results, self.handler, monitor=self.monitor)
        await self.stream.open_history()
        assert (scorer.history.position > 0) == with_state

    async def check(self, *orders: OutgoingPayment) -> list[str | None]:
        """Store the messages, and return the reason code of each that a limit rejects."""
        stored = await self.database.read(message_store.find_messages, [o.id for o in orders])
        new = [order.message for order in orders if order.id not in stored]
        rows = encrypt_messages(self.vault, new, {})
        await self.database.write(message_store.add_messages, 1, rows, self.ledger.now_ms)
        await self.database.write(message_store.release_file, 1, self.ledger.now_ms)
        check = CustomerCheck(
            self.books, self.vault, ALDER, OWN_AGENT, self.limits, lambda: self.ledger.now_ms
        )
        verdicts, unsaved = await check.find_rejections(self.settlement.account, orders)
        await self.database.write(add_customer_payments, list(unsaved.values()))
        return [verdicts[order.id].reason if order.id in verdicts else None for order in orders]

    def make_payment(self, payer, amount_minor: int, id_=None, payee=None, request=ZERO) -> bytes:
        fields = {"creditor": (payee or self.birch).account, "priority": 0, "request": request}
        return self.sign(Payment, payer, id_, asset="USD", amount_minor=amount_minor, **fields)

    async def pay(self, *payments: OutgoingPayment | bytes) -> list[Status]:
        """Assess and order payments of the gateway, and signed ones, all at once."""
        orders = [payment for payment in payments if not isinstance(payment, bytes)]
        assert not any(await self.check(*orders))
        raws = [
            payment
            if isinstance(payment, bytes)
            else self.make_payment(self.settlement, payment.amount.minor, payment.id)
            for payment in payments
        ]
        now_ms = self.ledger.now_ms
        scoring = self.handler.score_payments(raws, now_ms, budget_s=TIMEOUT_S)
        self.ledger.seal(*await scoring)
        outcomes = self.ledger.seal(*raws)
        await self.catch_up()
        return [Status(outcome.status) for outcome in outcomes]

    async def receive(self, debtor, creditor, amount: int, payee=None) -> None:
        order = make_order(debtor, amount, creditor)
        await self.store_incoming(order, payee)
        await self.settle_incoming(order, payee)

    async def store_incoming(self, order: OutgoingPayment, payee=None) -> None:
        """Store a message from Birch and its customer, as the gateway's receiver does."""
        message, terms, now_ms = order.message, ("USD", order.amount.minor), self.ledger.now_ms
        draft = CustomerPayment(order.id, self.birch.account, ALDER, BIRCH, *terms, now_ms)
        ((row, _),) = await self.books.run_query(
            identify_customers, self.vault, OWN_AGENT, [(draft, message)]
        )
        accounts = self.birch.account, (payee or self.settlement).account
        announced = AnnouncedPayment(
            order.id, *accounts, *terms, 1, ZERO, message.name, message.canonical, None
        )
        receipt = MessageAcknowledgement(now_ms, ZERO, bytes(64))
        key = Key(Side.RECEIVED, BIRCH, order.id)
        new = NewMessage(key, order.id, message.content, announced, receipt, None, State.ENDED)
        rows = interbank_store.encrypt_messages(self.vault, [new], {})
        await self.database.write(interbank_store.insert_rows, rows)
        await self.database.write(add_customer_payments, [row])

    async def settle_incoming(self, order: OutgoingPayment, payee=None) -> None:
        terms = order.amount.minor, order.id, payee or self.settlement, order.id
        self.ledger.seal(self.make_payment(self.birch, *terms))
        await self.catch_up()

    async def answer(self, order: OutgoingPayment, status: str) -> None:
        """Store the gateway's final response to a payment."""
        row = (await self.database.read(message_store.find_messages, [order.id]))[order.id]
        answer = message_store.Answer(order.id.hex()[-32:], row.number, status, b"", 1)
        assert await self.database.write(message_store.add_final_responses, [answer])

    async def catch_up(self) -> None:
        height, blocks = self.height, self.ledger.blocks
        verifier = BlockRangeVerifier(self.ledger.genesis, height, blocks[height - 1].link)
        ranges = list(map(verifier.verify_next_range, iter_encoded_ranges(self.ledger, height + 1)))
        written = await self.database.write(BlockWriter().write, blocks[height:])
        await self.database.write(store_ranges, ranges, written)
        self.height = len(blocks)
        while not await self.stream.process_next_batch():
            pass
        await self.stream.write_results()
        await file_alerts(self.books, self.ledger.now_ms)

    async def read_alerts(self) -> list[tuple[str | bytes, int]]:
        """Return the customer's name or else account, and the case, of each alert."""
        alerts = await self.screening.read_alerts()
        return [(details.customer_name or row.account, row.case_number) for row, details in alerts]


@asynccontextmanager
async def open_hub_bank(
    database: Database, folder: Path, if_missing: int = HOLD, level: int = NEWEST
) -> AsyncIterator[HubBank]:
    bank = HubBank(folder, level)
    bank.set_up_ledger(if_missing)
    async with screening_bank(database, bank.ledger, folder) as screening:
        await bank.connect(screening)
        yield bank


@contextmanager
def serve_hub_bank(folder: Path, url: str = "") -> Iterator[HubBank]:
    """Yield the bank with its web pages in `harness`, which also runs the bank's coroutines."""
    bank = HubBank(folder)
    bank.set_up_ledger(HOLD)
    with PagesHarness(folder, bank.ledger, url=url) as bank.harness:
        bank.harness.run(
            bank.connect(ScreeningBank(bank.ledger, bank.harness.books, bank.harness.vault))
        )
        yield bank
