"""Verifies the books service's Ethereum JSON-RPC results: transactions, receipts, event logs and
blocks.

Each result is rebuilt from the payment's verified receipt, with the same functions that the books
service uses. The service supplies only the positions and the addresses, which `AddressVerifier`
verifies. Omissions can be detected only with a proven statement. A token that cannot read receipts,
such as one bound to specific accounts, gets the results unverified.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, Any, TypeAlias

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
from tallystick.network.wire.transactions.codec import later_kind
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.web3 import reported_payments
from tallystick.wallet.web3.receipt_lookup import Proofs
from tallystick.wallet.web3.reported_payments import PAYEE, PAYER, Proven, ReportedPayment, parsed

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import ReceiptOutcome
    from tallystick.wallet.web3.address_owners import AddressVerifier
    from tallystick.wallet.web3.books_rpc import EthereumBooks

Params: TypeAlias = Sequence[Any]


class ProvenReads:
    """Serves JSON-RPC reads for one wallet, and verifies each result against receipts."""

    def __init__(
        self, wallet: "Wallet", books: "EthereumBooks", owners: "AddressVerifier", assets: Assets
    ) -> None:
        self._wallet = wallet
        self._books = books
        self._owners = owners
        self._assets = assets
        self._proofs = Proofs(wallet, books)
        self._height = 0

    async def receipt(self, params: Params) -> Document | None:
        """Handle `eth_getTransactionReceipt` and return the verified receipt, or None."""
        found = await self._books.ask("eth_getTransactionReceipt", params, newest=True)
        if found is None:
            return None
        return _about(params, _only(await self._receipts([found])), "transactionHash")

    async def transaction(self, params: Params) -> Document | None:
        """Handle `eth_getTransactionByHash` and return the verified transaction, or None."""
        found = await self._books.ask("eth_getTransactionByHash", params, newest=True)
        if found is None:
            return None
        return _about(params, _only(await self._transactions([found])), "hash")

    async def block_receipts(self, params: Params) -> list[Document]:
        """Handle `eth_getBlockReceipts` and return the block's verified receipts."""
        found = _list(await self._books.ask("eth_getBlockReceipts", params))
        receipts = _in_order(await self._receipts(found), "transactionIndex")
        asked = params[0] if params else None
        if len({each["blockHash"] for each in receipts}) > 1 or not all(
            _is_block(asked, each["blockHash"], each["blockNumber"]) for each in receipts
        ):
            raise Untrusted("the books service returned another block's receipts")
        return receipts

    async def logs(self, params: Params) -> list[Document]:
        """Handle `eth_getLogs` and return the verified event logs."""
        found = _list(await self._books.ask("eth_getLogs", params, newest=True))
        return await self._logs(found, params[0] if params else {})

    async def changes(self, question: Question, after: int) -> tuple[int, list[Any]]:
        """Poll an Ethereum filter for new logs or block hashes after the given block. Return the
        last block height covered and the verified results.
        """
        asked = [[question.kind, question.filter], hex(after)]
        found = await self._books.ask("tallystick_changes", asked)
        try:
            height, news = quantity_from(found["height"], "height"), _list(found["found"])
        except (KeyError, TypeError, RpcError):
            raise Untrusted(
                "the books service returned a malformed response to a request for a filter's new "
                "logs or blocks"
            ) from None
        await self._reached(height)
        if question.kind == "logs":
            logs = await self._logs(news, question.filter)
            if not all(after < quantity_from(each["blockNumber"], "") <= height for each in logs):
                raise Untrusted(
                    "the books service returned an event outside the requested block range"
                )
            return height, logs
        blocks = await self._proofs.blocks(range(after + 1, height + 1))
        true = [data(blocks[each].link) for each in sorted(blocks)]
        if blocks and true != news:
            raise Untrusted("the books service returned block hashes that do not match its proofs")
        return height, news

    async def block(self, method: str, params: Params) -> Document | None:
        """Handle `eth_getBlockByNumber` and `eth_getBlockByHash`, and return the verified block or
        None.

        If only transaction hashes are requested, they are unverified. Each transaction is verified
        when it is fetched.
        """
        found = await self._books.ask(method, params)
        if found is None:
            return None
        try:
            height, inner = quantity_from(found["number"], "number"), _list(found["transactions"])
        except (KeyError, TypeError, RpcError):
            raise Untrusted(
                "the books service returned a block without a valid number or transaction list"
            ) from None
        if any(isinstance(each, dict) for each in inner):
            inner = _in_order(await self._transactions(inner), "transactionIndex")
        proven = await self._proofs.blocks([height])
        if height not in proven:
            if height and self._proofs.can_prove_blocks:
                raise Untrusted(f"the books service returned block {height} without a proof")
            # This is genesis, or the books service is an older release.
            return {**found, "transactions": inner}
        true = block_document(proven[height], inner)
        if not _is_block(params[0] if params else None, true["hash"], true["number"]):
            raise Untrusted("the books service returned a different block than requested")
        if any(each["blockHash"] != true["hash"] for each in inner if isinstance(each, dict)):
            raise Untrusted("the books service returned another block's transactions")
        return true

    async def number(self, _: Params) -> str:
        """Handle `eth_blockNumber`. The height is proven to exist and never decreases."""
        height = quantity_from(await self._books.ask("eth_blockNumber", []), "The height")
        await self._reached(height)
        self._height = max(self._height, height)
        return hex(self._height)

    async def _reached(self, height: int) -> None:
        """Raise `Untrusted` unless the block at `height` provably exists. A client that resumed
        from a false height would miss all events up to it.
        """
        if height > self._wallet.checker.height:
            proven = await self._proofs.blocks([height])
            if not proven and self._proofs.can_prove_blocks:
                raise Untrusted(
                    f"the books service reported height {height} without a proof of that block"
                )

    # Results rebuilt from receipts

    async def _receipts(self, found: Sequence[Any]) -> list[Document]:
        payments = await self._payments(found, reported_payments.of_receipt)
        if payments is None:
            return list(found)
        return [receipt_document(each.payment, self._assets) for each in payments]

    async def _transactions(self, found: Sequence[Any]) -> list[Document]:
        payments = await self._payments(found, reported_payments.of_transaction)
        if payments is None:
            return list(found)
        return [transaction_document(each.payment, self._assets) for each in payments]

    async def _logs(self, found: Sequence[Any], asked: Mapping[str, Any]) -> list[Document]:
        payments = await self._payments(found, reported_payments.of_log)
        if payments is None:
            return list(found)
        if not all(each.payment.settled for each in payments):
            raise Untrusted("the books service returned an event for a payment that did not settle")
        logs = [log_document(each.payment, self._assets) for each in payments]
        for log, payment in zip(logs, payments, strict=True):
            if not await self._fits(log, payment, asked):
                raise Untrusted(
                    "the books service returned an event that does not match the filter"
                )
        for one, two in pairwise(payments):
            if _at(one) >= _at(two):
                raise Untrusted("the books service returned duplicate or out-of-order events")
        return logs

    async def _payments(
        self, documents: Sequence[Any], read: Callable[[Any], ReportedPayment]
    ) -> "list[Proven] | None":
        """Verify reported payments against their receipts and return them, or None if the token
        cannot read receipts.

        A payment is omitted if its verified receipt has a type from a newer release. Only its
        position is read, because the rest of its document may have an unknown shape.
        """
        places = [parsed(reported_payments.place_of, each) for each in documents]
        outcomes = await self._proofs.payments(places)
        if outcomes is None:
            return None
        found = [
            reported_payments.proven(parsed(read, document), outcomes[place].receipt)
            for document, place in zip(documents, places, strict=True)
            if not _is_later_kind(outcomes[place])
        ]
        named = {pair for each in found for pair in each.owners}
        await asyncio.gather(*(self._owners.check(*each) for each in named))
        return found

    async def _fits(self, log: Document, proven: "Proven", asked: Mapping[str, Any]) -> bool:
        """Return whether an event log matches the filter."""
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
        if proven.payee == ZERO_ADDRESS:
            del accounts[PAYEE]
        for position, topic in enumerate(asked.get("topics") or ()):
            wanted = _alternatives(topic, 32)
            if wanted is None or data_from(log["topics"][position], "topic") in wanted:
                continue
            # Events use an account's own address, but a filter may also use its id or a newer key's
            # address.
            others = [each[12:] for each in wanted if position in accounts and not any(each[:12])]
            if not any([await self._owners.fits(accounts[position], each) for each in others]):
                return False
        return True


def _at(proven: Proven) -> tuple[int, int]:
    return proven.payment.height, proven.payment.log_index


def _is_later_kind(outcome: "ReceiptOutcome") -> bool:
    return outcome.receipt is not None and later_kind(outcome.receipt.transaction) is not None


def _only(documents: Sequence[Document]) -> Document:
    """Return the single JSON-RPC result for a requested transaction. Raise `RpcError` if it was
    skipped because this release cannot decode its transaction type.
    """
    if not documents:
        raise RpcError(
            REFUSED, "This transaction's type requires a newer release. Upgrade the SDK."
        )
    return documents[0]


def _list(found: Any) -> list[Any]:
    if not isinstance(found, list):
        raise Untrusted("the books service returned a result that is not a list")
    return found


def _about(params: Params, document: Document, name: str) -> Document:
    """Check that a JSON-RPC result has the transaction hash that was requested, and return it.
    Raise `Untrusted` otherwise.
    """
    if data_from(document[name], name) != data_from(params[0], "The hash", 32):
        raise Untrusted("the books service returned a different payment than requested")
    return document


def _is_block(asked: Any, hash_: str, number: str) -> bool:
    """Return whether a block matches the requested hash or number. Any block matches a tag such as
    `latest`.
    """
    if not isinstance(asked, str) or not asked.startswith("0x"):
        return True
    return int(asked, 16) == int(hash_ if len(asked) == 66 else number, 16)


def _in_order(documents: list[Any], name: str) -> list[Any]:
    """Check that a list of JSON-RPC results is in ledger order and has no duplicates, and return
    it. Raise `Untrusted` otherwise.
    """
    places = [quantity_from(each[name], name) for each in documents]
    if places != sorted(set(places)):
        raise Untrusted("the books service returned duplicate or out-of-order payments")
    return documents


def _alternatives(written: Any, size: int) -> Collection[bytes] | None:
    """Return the values that one filter field accepts, or None for a wildcard."""
    several = written if isinstance(written, list | tuple) else [written]
    if not several or None in several:
        return None
    return {data_from(each, "filter", size) for each in several}


def _number(written: Any) -> int | None:
    """Parse a filter's block number. Return None for a tag such as `latest`."""
    is_number = isinstance(written, int) or (isinstance(written, str) and written[:2] == "0x")
    return quantity_from(written, "A block") if is_number else None
