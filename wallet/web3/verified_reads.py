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

from tallystick.network.ethereum.erc20 import AssetRegistry
from tallystick.network.ethereum.errors import REFUSED, RpcError
from tallystick.network.ethereum.filters import FilterQuery
from tallystick.network.ethereum.hex_encoding import encode_data, parse_data, parse_quantity
from tallystick.network.ethereum.json_objects import (
    ZERO_ADDRESS,
    Document,
    block_to_json,
    log_to_json,
    receipt_to_json,
    transaction_to_json,
)
from tallystick.network.wire.transactions.codec import unknown_kind_number
from tallystick.wallet.core.outcomes import ReceiptOutcome
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.web3 import reported_payments
from tallystick.wallet.web3.receipt_lookup import Proofs
from tallystick.wallet.web3.reported_payments import (
    PAYEE,
    PAYER,
    Proven,
    ReportedPayment,
    parse_or_raise,
)

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.web3.address_owners import AddressVerifier
    from tallystick.wallet.web3.books_rpc import EthereumBooks

Params: TypeAlias = Sequence[Any]


class VerifiedReads:
    """Serves JSON-RPC reads for one wallet, and verifies each result against receipts."""

    def __init__(
        self,
        wallet: "Wallet",
        books: "EthereumBooks",
        address_verifier: "AddressVerifier",
        assets: AssetRegistry,
    ) -> None:
        self._wallet = wallet
        self._books = books
        self._address_verifier = address_verifier
        self._assets = assets
        self._proofs = Proofs(wallet, books)
        self._height = 0

    async def get_receipt(self, params: Params) -> Document | None:
        """Handle `eth_getTransactionReceipt` and return the verified receipt, or None."""
        result = await self._books.call_method("eth_getTransactionReceipt", params, newest=True)
        if result is None:
            return None
        return _check_transaction_hash(
            params, _require_single_result(await self._verify_receipts([result])), "transactionHash"
        )

    async def get_transaction(self, params: Params) -> Document | None:
        """Handle `eth_getTransactionByHash` and return the verified transaction, or None."""
        result = await self._books.call_method("eth_getTransactionByHash", params, newest=True)
        if result is None:
            return None
        return _check_transaction_hash(
            params, _require_single_result(await self._verify_transactions([result])), "hash"
        )

    async def get_block_receipts(self, params: Params) -> list[Document]:
        """Handle `eth_getBlockReceipts` and return the block's verified receipts."""
        documents = _require_list(await self._books.call_method("eth_getBlockReceipts", params))
        receipts = _check_ledger_order(await self._verify_receipts(documents), "transactionIndex")
        block_id = params[0] if params else None
        if len({receipt["blockHash"] for receipt in receipts}) > 1 or not all(
            _is_requested_block(block_id, receipt["blockHash"], receipt["blockNumber"])
            for receipt in receipts
        ):
            raise Untrusted("the books service returned another block's receipts")
        return receipts

    async def get_logs(self, params: Params) -> list[Document]:
        """Handle `eth_getLogs` and return the verified event logs."""
        documents = _require_list(await self._books.call_method("eth_getLogs", params, newest=True))
        return await self._verify_logs(documents, params[0] if params else {})

    async def poll_filter(self, query: FilterQuery, after: int) -> tuple[int, list[Any]]:
        """Poll an Ethereum filter for new logs or block hashes after the given block. Return the
        last block height covered and the verified results.
        """
        params = [[query.kind, query.filter], hex(after)]
        result = await self._books.call_method("tallystick_changes", params)
        try:
            height = parse_quantity(result["height"], "height")
            changes = _require_list(result["found"])
        except (KeyError, TypeError, RpcError):
            raise Untrusted(
                "the books service returned a malformed response to a request for a filter's new "
                "logs or blocks"
            ) from None
        await self._verify_height(height)
        if query.kind == "logs":
            logs = await self._verify_logs(changes, query.filter)
            log_heights = (parse_quantity(log["blockNumber"], "") for log in logs)
            if not all(after < log_height <= height for log_height in log_heights):
                raise Untrusted(
                    "the books service returned an event outside the requested block range"
                )
            return height, logs
        blocks = await self._proofs.fetch_blocks(range(after + 1, height + 1))
        proven_hashes = [encode_data(blocks[block_height].link) for block_height in sorted(blocks)]
        if blocks and proven_hashes != changes:
            raise Untrusted("the books service returned block hashes that do not match its proofs")
        return height, changes

    async def get_block(self, method: str, params: Params) -> Document | None:
        """Handle `eth_getBlockByNumber` and `eth_getBlockByHash`, and return the verified block or
        None.

        If only transaction hashes are requested, they are unverified. Each transaction is verified
        when it is fetched.
        """
        result = await self._books.call_method(method, params)
        if result is None:
            return None
        try:
            height = parse_quantity(result["number"], "number")
            transactions = _require_list(result["transactions"])
        except (KeyError, TypeError, RpcError):
            raise Untrusted(
                "the books service returned a block without a valid number or transaction list"
            ) from None
        if any(isinstance(transaction, dict) for transaction in transactions):
            verified_transactions = await self._verify_transactions(transactions)
            transactions = _check_ledger_order(verified_transactions, "transactionIndex")
        proven_blocks = await self._proofs.fetch_blocks([height])
        if height not in proven_blocks:
            if height:
                raise Untrusted(f"the books service returned block {height} without a proof")
            return {**result, "transactions": transactions}  # genesis has no proof
        verified_block = block_to_json(proven_blocks[height], transactions)
        block_id = params[0] if params else None
        if not _is_requested_block(block_id, verified_block["hash"], verified_block["number"]):
            raise Untrusted("the books service returned a different block than requested")
        if any(
            transaction["blockHash"] != verified_block["hash"]
            for transaction in transactions
            if isinstance(transaction, dict)
        ):
            raise Untrusted("the books service returned another block's transactions")
        return verified_block

    async def get_block_number(self, _: Params) -> str:
        """Handle `eth_blockNumber`. The height is proven to exist and never decreases."""
        height = parse_quantity(await self._books.call_method("eth_blockNumber", []), "The height")
        await self._verify_height(height)
        self._height = max(self._height, height)
        return hex(self._height)

    async def _verify_height(self, height: int) -> None:
        """Raise `Untrusted` unless the block at `height` provably exists. A client that resumed
        from a false height would miss all events up to it.
        """
        if height > self._wallet.checker.height:
            proven_blocks = await self._proofs.fetch_blocks([height])
            if not proven_blocks:
                raise Untrusted(
                    f"the books service reported height {height} without a proof of that block"
                )

    # Results rebuilt from receipts

    async def _verify_receipts(self, documents: Sequence[Any]) -> list[Document]:
        payments = await self._verify_payments(documents, reported_payments.parse_receipt)
        if payments is None:
            return list(documents)
        return [receipt_to_json(proven.payment, self._assets) for proven in payments]

    async def _verify_transactions(self, documents: Sequence[Any]) -> list[Document]:
        payments = await self._verify_payments(documents, reported_payments.parse_transaction)
        if payments is None:
            return list(documents)
        return [transaction_to_json(proven.payment, self._assets) for proven in payments]

    async def _verify_logs(
        self, documents: Sequence[Any], log_filter: Mapping[str, Any]
    ) -> list[Document]:
        """Rebuild event logs from their receipts, and check their order and the filter."""
        payments = await self._verify_payments(documents, reported_payments.parse_log)
        if payments is None:
            return list(documents)
        if not all(proven.payment.settled for proven in payments):
            raise Untrusted("the books service returned an event for a payment that did not settle")
        logs = [log_to_json(proven.payment, self._assets) for proven in payments]
        for log, payment in zip(logs, payments, strict=True):
            if not await self._matches_filter(log, payment, log_filter):
                raise Untrusted(
                    "the books service returned an event that does not match the filter"
                )
        for previous, current in pairwise(payments):
            if _log_position(previous) >= _log_position(current):
                raise Untrusted("the books service returned duplicate or out-of-order events")
        return logs

    async def _verify_payments(
        self, documents: Sequence[Any], parse: Callable[[Any], ReportedPayment]
    ) -> "list[Proven] | None":
        """Verify reported payments against their receipts and return them, or None if the token
        cannot read receipts.

        A payment is omitted if its verified receipt has a type from a newer release. Only its
        position is read, because the rest of its document may have an unknown shape.
        """
        positions = [
            parse_or_raise(reported_payments.parse_position, document) for document in documents
        ]
        outcomes = await self._proofs.fetch_outcomes(positions)
        if outcomes is None:
            return None
        payments = [
            reported_payments.rebuild_from_receipt(
                parse_or_raise(parse, document), outcomes[position].receipt
            )
            for document, position in zip(documents, positions, strict=True)
            if not _has_unknown_transaction_type(outcomes[position])
        ]
        owners = {pair for payment in payments for pair in payment.owners}
        await asyncio.gather(*(self._address_verifier.check(*owner) for owner in owners))
        return payments

    async def _matches_filter(
        self, log: Document, proven: "Proven", log_filter: Mapping[str, Any]
    ) -> bool:
        contracts = _parse_filter_values(log_filter.get("address"), 20)
        from_height = _parse_block_number(log_filter.get("fromBlock"))
        to_height = _parse_block_number(log_filter.get("toBlock"))
        if contracts is not None and parse_data(log["address"], "address") not in contracts:
            return False
        if from_height is not None and proven.payment.height < from_height:
            return False
        if to_height is not None and proven.payment.height > to_height:
            return False
        if log_filter.get("blockHash") not in (None, log["blockHash"]):
            return False
        accounts = {PAYER: proven.payer, PAYEE: proven.payee}
        if proven.payee == ZERO_ADDRESS:
            del accounts[PAYEE]
        for position, topic in enumerate(log_filter.get("topics") or ()):
            allowed_topics = _parse_filter_values(topic, 32)
            if (
                allowed_topics is None
                or parse_data(log["topics"][position], "topic") in allowed_topics
            ):
                continue
            if position not in accounts:
                return False
            # Events use an account's own address, but a filter may also use its id or a newer key's
            # address. In a topic, an address is padded with 12 zero bytes.
            addresses = [value[12:] for value in allowed_topics if not any(value[:12])]
            matches = [
                await self._address_verifier.is_owner(accounts[position], address)
                for address in addresses
            ]
            if not any(matches):
                return False
        return True


def _log_position(proven: Proven) -> tuple[int, int]:
    return proven.payment.height, proven.payment.log_index


def _has_unknown_transaction_type(outcome: ReceiptOutcome) -> bool:
    return (
        outcome.receipt is not None and unknown_kind_number(outcome.receipt.transaction) is not None
    )


def _require_single_result(documents: Sequence[Document]) -> Document:
    """Return the single JSON-RPC result for a requested transaction. Raise `RpcError` if it was
    skipped because this release cannot decode its transaction type.
    """
    if not documents:
        raise RpcError(
            REFUSED, "This transaction's type requires a newer release. Upgrade the SDK."
        )
    return documents[0]


def _require_list(value: Any) -> list[Any]:
    if not isinstance(value, list):
        raise Untrusted("the books service returned a result that is not a list")
    return value


def _check_transaction_hash(params: Params, document: Document, field: str) -> Document:
    """Check that a JSON-RPC result has the transaction hash that was requested, and return it.
    Raise `Untrusted` otherwise.
    """
    if parse_data(document[field], field) != parse_data(params[0], "The hash", 32):
        raise Untrusted("the books service returned a different payment than requested")
    return document


def _is_requested_block(block_id: Any, hash_: str, number: str) -> bool:
    """Return whether a block matches the requested hash or number. Any block matches a tag such as
    `latest`.
    """
    if not isinstance(block_id, str) or not block_id.startswith("0x"):
        return True
    return int(block_id, 16) == int(hash_ if len(block_id) == 66 else number, 16)


def _check_ledger_order(documents: list[Any], field: str) -> list[Any]:
    """Check that a list of JSON-RPC results is in ledger order and has no duplicates, and return
    it. Raise `Untrusted` otherwise.
    """
    positions = [parse_quantity(document[field], field) for document in documents]
    if positions != sorted(set(positions)):
        raise Untrusted("the books service returned duplicate or out-of-order payments")
    return documents


def _parse_filter_values(field_value: Any, size: int) -> Collection[bytes] | None:
    values = field_value if isinstance(field_value, list | tuple) else [field_value]
    if not values or None in values:
        return None
    return {parse_data(value, "filter", size) for value in values}


def _parse_block_number(value: Any) -> int | None:
    """Parse a filter's block number. Return None for a tag such as `latest`."""
    is_number = isinstance(value, int) or (isinstance(value, str) and value[:2] == "0x")
    return parse_quantity(value, "A block") if is_number else None
