"""What the books tell in Ethereum's words, as receipts prove it: transactions, receipts, events and blocks.

Each document is made anew from the payment's own receipt, with the functions that the books use, so no field of it is their word. Of the books come only where
to look, and the addresses, which `owners` checks. What they leave out nobody can prove, but for a statement. An app's token that is bound to single
accounts is shown no receipts: it gets the books' word, as everywhere.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

from tallystick.network.ethereum import erc20
from tallystick.network.ethereum.erc20 import Assets
from tallystick.network.ethereum.errors import REFUSED, RpcError
from tallystick.network.ethereum.filters import Question
from tallystick.network.ethereum.hex_encoding import data, data_from, quantity_from
from tallystick.network.ethereum.json_objects import (
    ZERO_ADDRESS,
    Document,
    block_document,
    log_document,
    receipt_document,
    transaction_document,
)
from tallystick.network.ethereum.ledger_port import EthereumPayment
from tallystick.network.wire.blocks import link_of
from tallystick.network.wire.transactions import Issue
from tallystick.network.wire.transactions.codec import decode, later_kind
from tallystick.wallet.core.outcomes import Interim, Settled
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.web3.receipt_lookup import Place, Proofs

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import ReceiptOutcome
    from tallystick.wallet.web3.address_owners import Owners
    from tallystick.wallet.web3.books_rpc import EthereumBooks

T = TypeVar("T")
Params: TypeAlias = Sequence[Any]
PAYER, PAYEE = 1, 2
"""Positions of the topics that name accounts."""


@dataclass(frozen=True, slots=True)
class Told:
    """What the books say of one payment, as far as it has to be looked up or checked."""

    digest: bytes
    place: Place
    payer: bytes | None
    """An address; None where the document names none."""
    payee: bytes | None


class ProvenReads:
    """For one wallet."""

    def __init__(
        self, wallet: "Wallet", books: "EthereumBooks", owners: "Owners", assets: Assets
    ) -> None:
        self._wallet = wallet
        self._books = books
        self._owners = owners
        self._assets = assets
        self._proofs = Proofs(wallet, books)
        self._height = 0

    async def receipt(self, params: Params) -> Document | None:
        """`eth_getTransactionReceipt`."""
        found = await self._books.ask("eth_getTransactionReceipt", params, newest=True)
        if found is None:
            return None
        return _about(params, _only(await self._receipts([found])), "transactionHash")

    async def transaction(self, params: Params) -> Document | None:
        """`eth_getTransactionByHash`."""
        found = await self._books.ask("eth_getTransactionByHash", params, newest=True)
        if found is None:
            return None
        return _about(params, _only(await self._transactions([found])), "hash")

    async def block_receipts(self, params: Params) -> list[Document]:
        """`eth_getBlockReceipts`."""
        found = _list(await self._books.ask("eth_getBlockReceipts", params))
        receipts = _in_order(await self._receipts(found), "transactionIndex")
        asked = params[0] if params else None
        if len({each["blockHash"] for each in receipts}) > 1 or not all(
            _is_block(asked, each["blockHash"], each["blockNumber"]) for each in receipts
        ):
            raise Untrusted("the books gave another block's receipts")
        return receipts

    async def logs(self, params: Params) -> list[Document]:
        """`eth_getLogs`."""
        found = _list(await self._books.ask("eth_getLogs", params, newest=True))
        return await self._logs(found, params[0] if params else {})

    async def changes(self, question: Question, after: int) -> tuple[int, list[Any]]:
        """What is new behind a block for a filter, and up to which block that is all."""
        asked = [[question.kind, question.filter], hex(after)]
        found = await self._books.ask("tallystick_changes", asked)
        try:
            height, news = quantity_from(found["height"], "height"), _list(found["found"])
        except (KeyError, TypeError, RpcError):
            raise Untrusted("the books gave news without their height") from None
        await self._reached(height)
        if question.kind == "logs":
            logs = await self._logs(news, question.filter)
            if not all(after < quantity_from(each["blockNumber"], "") <= height for each in logs):
                raise Untrusted("the books told an event once more")
            return height, logs
        blocks = await self._proofs.blocks(range(after + 1, height + 1))
        true = [data(blocks[each].link) for each in sorted(blocks)]
        if blocks and true != news:
            raise Untrusted("the books told other blocks than they prove")
        return height, news

    async def block(self, method: str, params: Params) -> Document | None:
        """`eth_getBlockByNumber` and `eth_getBlockByHash`. Without whole transactions, their hashes are the books' word: each proves itself when it
        is asked for."""
        found = await self._books.ask(method, params)
        if found is None:
            return None
        try:
            height, inner = quantity_from(found["number"], "number"), _list(found["transactions"])
        except (KeyError, TypeError, RpcError):
            raise Untrusted("the books gave a block without its number") from None
        if any(isinstance(each, dict) for each in inner):
            inner = _in_order(await self._transactions(inner), "transactionIndex")
        proven = await self._proofs.blocks([height])
        if height not in proven:
            if height and self._proofs.can_prove_blocks:
                raise Untrusted(f"the books told block {height}, and do not prove it")
            return {**found, "transactions": inner}  # the founding, or books of an older release
        true = block_document(proven[height], inner)
        if not _is_block(params[0] if params else None, true["hash"], true["number"]):
            raise Untrusted("the books gave another block")
        if any(each["blockHash"] != true["hash"] for each in inner if isinstance(each, dict)):
            raise Untrusted("the books gave another block's transactions")
        return true

    async def number(self, _: Params) -> str:
        """`eth_blockNumber`: a block that there is, and none before one that was told."""
        height = quantity_from(await self._books.ask("eth_blockNumber", []), "The height")
        await self._reached(height)
        self._height = max(self._height, height)
        return hex(self._height)

    async def _reached(self, height: int) -> None:
        """`Untrusted` if there is no such block: whoever goes on behind it would miss what happens until then."""
        if height > self._wallet.checker.height:
            proven = await self._proofs.blocks([height])
            if not proven and self._proofs.can_prove_blocks:
                raise Untrusted(
                    f"the books told block {height}, and do not prove that there is one"
                )

    # -- documents, made anew ------------------------------------------------------------------------------------------

    async def _receipts(self, found: Sequence[Any]) -> list[Document]:
        payments = await self._payments(found, _of_receipt)
        if payments is None:
            return list(found)
        return [receipt_document(each.payment, self._assets) for each in payments]

    async def _transactions(self, found: Sequence[Any]) -> list[Document]:
        payments = await self._payments(found, _of_transaction)
        if payments is None:
            return list(found)
        return [transaction_document(each.payment, self._assets) for each in payments]

    async def _logs(self, found: Sequence[Any], asked: Mapping[str, Any]) -> list[Document]:
        payments = await self._payments(found, _of_log)
        if payments is None:
            return list(found)
        if not all(each.payment.settled for each in payments):
            raise Untrusted("the books told an event of a payment that did not settle")
        logs = [log_document(each.payment, self._assets) for each in payments]
        for log, payment in zip(logs, payments, strict=True):
            if not await self._fits(log, payment, asked):
                raise Untrusted("the books told an event that was not asked for")
        for one, two in pairwise(payments):
            if _at(one) >= _at(two):
                raise Untrusted("the books told an event twice, or out of order")
        return logs

    async def _payments(
        self, documents: Sequence[Any], read: Callable[[Any], Told]
    ) -> "list[Proven] | None":
        """Return what receipts prove of these payments, or None if this token gets no receipts.

        A payment is omitted if its verified receipt shows a kind of a later release. Only its
        position is read, because the rest of its document may have an unknown shape.
        """
        places = [_read(partial(_place, each)) for each in documents]
        outcomes = await self._proofs.payments(places)
        if outcomes is None:
            return None
        found = [
            _proven(read(document), outcomes[place])
            for document, place in zip(documents, places, strict=True)
            if not _is_later_kind(outcomes[place])
        ]
        named = {(each.payer, each.payment.payer) for each in found}
        named |= {(each.payee, each.payment.payee) for each in found}
        await asyncio.gather(*(self._owners.check(*each) for each in named))
        return found

    async def _fits(self, log: Document, proven: "Proven", asked: Mapping[str, Any]) -> bool:
        """Whether an event is one that the filter asks for."""
        contracts = _alternatives(asked.get("address"), 20)
        first, last = (_number(asked.get(each)) for each in ("fromBlock", "toBlock"))
        if (
            (contracts is not None and data_from(log["address"], "address") not in contracts)
            or (first is not None and proven.payment.height < first)
            or (last is not None and proven.payment.height > last)
            or asked.get("blockHash") not in (None, log["blockHash"])
        ):
            return False
        accounts = {PAYER: proven.payer, PAYEE: proven.payee}
        for position, topic in enumerate(asked.get("topics") or ()):
            wanted = _alternatives(topic, 32)
            if wanted is None or data_from(log["topics"][position], "topic") in wanted:
                continue
            # An account is found by its id and by a new key's address, too; events name its own.
            others = [each[12:] for each in wanted if position in accounts and not any(each[:12])]
            if not any([await self._owners.fits(accounts[position], each) for each in others]):
                return False
        return True


@dataclass(frozen=True, slots=True)
class Proven:
    """A payment as its receipt has it, with the accounts behind its addresses."""

    payment: EthereumPayment
    payer: bytes
    payee: bytes


def _at(proven: Proven) -> Place:
    return proven.payment.height, proven.payment.index


def _is_later_kind(outcome: "ReceiptOutcome") -> bool:
    return outcome.receipt is not None and later_kind(outcome.receipt.transaction) is not None


def _only(documents: Sequence[Document]) -> Document:
    """Return the document of the one requested transaction, unless it was omitted."""
    if not documents:
        raise RpcError(
            REFUSED, "This transaction's kind requires a later release: upgrade the SDK."
        )
    return documents[0]


def _proven(told: Told, outcome: "ReceiptOutcome") -> Proven:
    receipt, paid = outcome.receipt, outcome.payment
    if receipt is None or paid is None or outcome.reference.digest != told.digest:
        raise Untrusted("the books told a payment that its receipt does not prove")
    if isinstance(outcome, Interim):  # status 0 would say that it has failed, and it may settle yet
        raise Untrusted("the books told the end of a payment that still waits")
    settled, header = isinstance(outcome, Settled), receipt.block.header
    if settled and told.payee is None:
        raise Untrusted("the books told a payment without its event")
    payment = EthereumPayment(
        digest=told.digest,
        height=receipt.outcome.height,
        index=receipt.outcome.index,
        link=link_of(header, receipt.block.result),
        time_ms=header.time_ms,
        payer=told.payer or paid.payer,
        payee=told.payee or paid.payee,
        asset=paid.asset,
        amount_minor=paid.amount_minor,
        settled=settled,
        issued=isinstance(decode(receipt.transaction), Issue),
    )
    return Proven(payment, paid.payer, paid.payee)


# -- what the books say, read from their documents -------------------------------------------------------------------------


def _of_receipt(document: Any) -> Told:
    def read() -> Told:
        (log,) = document["logs"] or [None]
        payee = None if log is None else _address_in(log["topics"][PAYEE])
        payer = data_from(document["from"], "from", 20)
        return Told(
            data_from(document["transactionHash"], "hash", 32), _place(document), payer, payee
        )

    return _read(read)


def _of_transaction(document: Any) -> Told:
    def read() -> Told:
        (payee,) = erc20.call_from(data_from(document["input"], "input")).addresses
        payer = data_from(document["from"], "from", 20)
        return Told(data_from(document["hash"], "hash", 32), _place(document), payer, payee)

    return _read(read)


def _of_log(document: Any) -> Told:
    def read() -> Told:
        payer, payee = (_address_in(document["topics"][each]) for each in (PAYER, PAYEE))
        digest = data_from(document["transactionHash"], "hash", 32)
        return Told(digest, _place(document), None if payer == ZERO_ADDRESS else payer, payee)

    return _read(read)


def _read(read: Callable[[], T]) -> T:
    try:
        return read()
    except (KeyError, IndexError, TypeError, ValueError, RpcError):
        raise Untrusted("the books told a payment in a form that is none") from None


def _place(document: Any) -> Place:
    return (
        quantity_from(document["blockNumber"], "height"),
        quantity_from(document["transactionIndex"], "index"),
    )


def _address_in(topic: Any) -> bytes:
    return data_from(topic, "topic", 32)[12:]


def _list(found: Any) -> list[Any]:
    if not isinstance(found, list):
        raise Untrusted("the books gave no list")
    return found


def _about(params: Params, document: Document, name: str) -> Document:
    """The document, if it is the one that was asked for."""
    if data_from(document[name], name) != data_from(params[0], "The hash", 32):
        raise Untrusted("the books told another payment than the one that was asked for")
    return document


def _is_block(asked: Any, hash_: str, number: str) -> bool:
    """Return whether a block is the one that was asked for by its hash or number. Any is, for a word such as `latest`."""
    if not isinstance(asked, str) or not asked.startswith("0x"):
        return True
    return int(asked, 16) == int(hash_ if len(asked) == 66 else number, 16)


def _in_order(documents: list[Any], name: str) -> list[Any]:
    """The documents, if each stands once and in its place."""
    places = [quantity_from(each[name], name) for each in documents]
    if places != sorted(set(places)):
        raise Untrusted("the books told a payment twice, or out of order")
    return documents


def _alternatives(written: Any, size: int) -> Collection[bytes] | None:
    """What a filter takes in one place; None for anything."""
    several = written if isinstance(written, list | tuple) else [written]
    if not several or None in several:
        return None
    return {data_from(each, "filter", size) for each in several}


def _number(written: Any) -> int | None:
    """The height that a filter names; None for words such as `latest`."""
    is_number = isinstance(written, int) or (isinstance(written, str) and written[:2] == "0x")
    return quantity_from(written, "A block") if is_number else None
