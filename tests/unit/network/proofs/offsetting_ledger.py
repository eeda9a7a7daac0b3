"""A test ledger with instructions and offsetting payments, and its statements."""

from collections.abc import Iterator
from functools import cache

from tallystick.network.proofs.receipts import Receipt
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.statement_file import compute_account_postings
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Appoint, Attest, Redeem, Seize, Subject
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, AccountHolder
from tests.books.settlement import ORDER, SettlementScenario


class OffsettingLedger:
    """A ledger on which credits of 50.00 offset debits of every new kind."""

    def __init__(self) -> None:
        self.scenario = scenario = SettlementScenario()
        ledger, alice, shop = scenario.fake_ledger, scenario.alice, scenario.shop
        ledger.upgrade_to()
        self.reader = LedgerReader(ledger.ledger)
        central, alder, birch = map(ledger.get_root_holder, (CENTRAL, ALDER, BIRCH))
        self.holders = {"alice": alice, "shop": shop, "central": central, "alder": alder}
        self.opening = {name: self.record(holder) for name, holder in self.holders.items()}
        self.first = len(ledger.blocks)
        ledger.seal(
            *(ledger.make_issue(alice, 50_00) for _ in range(4)), ledger.make_issue(central, 50_00)
        )
        ledger.seal(ledger.make_issue(shop, 50_00, "EUR"), ledger.make_issue(alice, 5_00, "EUR"))
        ledger.seal(
            scenario.make_instruction(
                alice, (alice, shop, "USD", 50_00), (alice, shop, "EUR", 5_00)
            )
        )
        authorization = scenario.make_authorization(80_00)
        ledger.seal(
            authorization, scenario.make_resolve(shop, authorization, ResolveAction.CAPTURE, 50_00)
        )
        deadline = {"settle_by_ms": ledger.now_ms + 60_000}
        legs = (alice, shop, "USD", 50_00), (shop, alice, "EUR", 50_00)
        ledger.seal(
            *(
                scenario.make_instruction(party, *legs, request=ORDER, **deadline)
                for party in (alice, shop)
            )
        )
        ledger.seal(scenario.make_transaction(Redeem, central, asset="USD", amount_minor=50_00))
        queue_options = deadline | {"options": int(InstructionOption.MAY_QUEUE)}
        pairs = (alder, birch), (birch, alder)
        ledger.seal(
            *(
                scenario.make_instruction(payer, (payer, payee, "USD", 50_00), **queue_options)
                for payer, payee in pairs
            )
        )
        self._seize_funds()

    def _seize_funds(self) -> None:
        scenario, alder = self.scenario, self.holders["alder"]
        amount = {"asset": "USD", "amount_minor": 50_00}
        scenario.fake_ledger.seal(
            scenario.make_restriction(
                alder, scenario.alice, RestrictionFlag.BLOCK_AMOUNT, **amount
            ),
            scenario.make_restriction(alder, scenario.blocked, RestrictionFlag.NO_DEBITS),
            scenario.make_transaction(
                Appoint, alder, deciders=(scenario.attester.account,), two_above=(), replaces=ZERO
            ),
        )
        parties = {"holder": scenario.alice.account, "creditor": scenario.blocked.account}
        grounds = {"by_authority": False, "reference": ZERO, "cosigner": scenario.attester.account}
        seize = scenario.make_transaction(Seize, alder, **parties, **amount, **grounds)
        endorsement = {"subject": int(Subject.ENDORSEMENT), "value": 1, "basis": ZERO}
        scenario.seal(
            "endorsed",
            scenario.make_transaction(
                Attest, scenario.attester, id=scenario.digest(seize), **endorsement
            ),
        )
        scenario.seal("seized", seize)

    def record(self, holder: AccountHolder) -> ProvenRecord:
        return self.reader.prove_record(ACCOUNT_KEY_PREFIX + holder.account)

    def iter_receipts(self, holder: AccountHolder) -> Iterator[Receipt]:
        for block in self.scenario.fake_ledger.blocks[self.first :]:
            for index in range(len(block.outcomes)):
                receipt = self.reader.receipt(block.header.height, index)
                if compute_account_postings(holder.account, receipt.transaction, receipt.outcome):
                    yield receipt


@cache
def get_offsetting_ledger() -> OffsettingLedger:
    return OffsettingLedger()
