"""Test vectors for account statements with proofs: one valid statement and several invalid ones.

Bank A pays 1,250.75 to bank B, which pays the same amount back. The balances are unchanged, so only
the hourly totals reveal a statement that omits both payments. Nothing is executed: the account
records are written as the contracts would write them.
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Any, Final

from msgspec.structs import astuple, replace

from tallystick.network.proofs.merkle import Log, Tree, leaf_hash
from tallystick.network.proofs.receipts import OUTCOME, BlockProof, Receipt
from tallystick.network.proofs.state_map import StateMap
from tallystick.network.proofs.state_proof import EMPTY_ROOT, blind_of
from tallystick.network.proofs.state_proof import leaf_hash as state_leaf
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.statement_file import (
    CONTENTS,
    STATEMENT,
    AccountContents,
    ProvenStatement,
    SentByHour,
    statement_of,
    statement_to_bytes,
)
from tallystick.network.proofs.statement_verifier import HOUR_MS, check_statement
from tallystick.network.proofs.verifier import ACCOUNT_KEY, Verifier
from tallystick.network.wire.blocks import Header, Result, genesis_link, link_of
from tallystick.network.wire.errors import broken, invariant
from tallystick.network.wire.transactions import Transaction, Transfer
from tallystick.network.wire.transactions.codec import body_id, encode
from vectors.examples import (
    CREATED_MS,
    EPOCH,
    LANE,
    Network,
    commit_certificate,
    example_outcomes,
    example_payments,
    spend_key,
)

HELD_MINOR: Final = 5_000_000
_SEED: Final = b"\x5e" * 16


class ExampleStatement:
    """The data for an example statement: two blocks, bank A's account record after each, and the
    receipts of the second block's payments.
    """

    def __init__(self, network: Network) -> None:
        self.network, self.account = network, network.account(2)
        self._links = [genesis_link(network.hash, EMPTY_ROOT)]
        paid = example_payments(network)[2]
        if not isinstance(paid, Transfer):
            broken("the third example transaction is not a Transfer")
        back = replace(
            paid, account=network.account(3), creditor=self.account, id=b"\xa7" * 32, witnesses=()
        )
        self.payments = [paid, network.signed(back, 3)]
        hour = (CREATED_MS + 2_000) // HOUR_MS
        sent = SentByHour(hour, paid.amount_minor, 0, ())
        self.records = [self._record(1, (), ()), self._record(2, self.payments, (("USD", sent),))]
        self.receipts = [self._receipt(index) for index in range(2)]

    def _record(
        self, height: int, payments: Sequence[Transaction], sent: tuple[tuple[str, SentByHour], ...]
    ) -> ProvenRecord:
        """Return bank A's proven account record after a block with `payments`."""
        keys = tuple(sorted(spend_key(byte).public_key.format() for byte in (2, 9)))
        contents = AccountContents(1, 2, 0, 3, 2, keys, (("USD", HELD_MINOR),), sent)
        key, value, blind = (
            ACCOUNT_KEY + self.account,
            CONTENTS.encode(astuple(contents)[:8]),  # no held payments
            blind_of(_SEED, height),
        )
        state = StateMap()
        state.load([(sha256(key).digest(), state_leaf(key, value, blind))])
        block = self._block(height, payments, state.root)
        proof = state.prove(sha256(key).digest())
        return ProvenRecord("tallystick/record", 1, key, value, blind, proof, block)

    def _block(self, height: int, payments: Sequence[Transaction], root: bytes) -> BlockProof:
        drafts = example_outcomes(self.network, payments)
        self._outcomes = [
            replace(each, height=height, status=1, reason=0, findings=()) for each in drafts
        ]
        self._trees = (
            Tree([body_id(encode(each)) for each in payments]),
            Tree([leaf_hash(OUTCOME.encode(each)) for each in self._outcomes]),
        )
        history = Log([leaf_hash(link) for link in self._links]).root()
        parent, time_ms = self._links[-1], CREATED_MS + 1_000 * height
        ordered, executed = self._trees
        header = Header(
            1, self.network.chain, LANE, EPOCH, height, parent, history, time_ms, 0, ordered.root
        )
        result = Result(root, executed.root)
        self._links.append(link_of(header, result))
        return BlockProof(header, result, commit_certificate(self.network, header, self._links[-1]))

    def _receipt(self, index: int) -> Receipt:
        raw, outcome = encode(self.payments[index]), self._outcomes[index]
        ordered, executed = (tree.path(index) for tree in self._trees)
        return Receipt(1, raw, outcome, ordered, executed, self.records[1].block)

    def statement(
        self, receipts: Sequence[Receipt], records: Sequence[ProvenRecord] | None = None
    ) -> ProvenStatement:
        return statement_of(self.account, records or self.records, receipts)


def false_statements(told: ExampleStatement) -> dict[str, tuple[str, ProvenStatement]]:
    """Return invalid statements, each with the verification step that must fail."""
    paid, back = told.receipts
    whole = told.statement(told.receipts)
    return {
        "the incoming payment left out": ("balances", told.statement([paid])),
        "the outgoing payment left out": ("balances", told.statement([back])),
        "both left out, which cancel each other": ("hours", told.statement([])),
        "a payment twice": ("payments", told.statement([paid, paid, back])),
        "payments in another order": ("payments", told.statement([back, paid])),
        "records in another order": ("period", told.statement([], told.records[::-1])),
        "another account": ("records", replace(whole, account=told.network.account(3))),
    }


def statement_vectors(network: Network) -> dict[str, Any]:
    """Return the encoded statement vectors, and the valid statement as a JSON file."""
    told, verifier = ExampleStatement(network), Verifier(network.genesis)
    whole = told.statement(told.receipts)
    invariant(check_statement(verifier, whole).ok, "the example does not verify")
    return {
        "opening": told.records[0].value,
        "closing": told.records[1].value,
        "verified": STATEMENT.encode(whole),
        "refused": {
            name: {"step": step, "statement": STATEMENT.encode(statement)}
            for name, (step, statement) in false_statements(told).items()
        },
        "file": statement_to_bytes(whole).decode(),
    }
