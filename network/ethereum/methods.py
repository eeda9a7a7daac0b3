"""The supported Ethereum JSON-RPC methods and their dispatch.

`Methods.at_once` handles requests that depend only on the genesis document, which covers two of the
three requests that web3.py makes per read. `Methods.answer` handles the rest from one consistent
ledger snapshot.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeAlias

import msgspec

from tallystick.network.ethereum import contract_calls, filters
from tallystick.network.ethereum.addresses import payee_at, payer_of
from tallystick.network.ethereum.block_parameters import height_from, logs_from
from tallystick.network.ethereum.erc20 import Assets, Function
from tallystick.network.ethereum.errors import (
    NO_METHOD,
    REFUSED,
    TOO_MUCH,
    RpcError,
    bad_params,
)
from tallystick.network.ethereum.hex_encoding import (
    address,
    data,
    data_from,
    quantity,
    quantity_from,
)
from tallystick.network.ethereum.json_objects import (
    GAS,
    block_document,
    log_document,
    receipt_document,
    transaction_document,
)
from tallystick.network.ethereum.ledger_port import Reads
from tallystick.network.proofs.receipt_batches import AT_ONCE_MAX

Params: TypeAlias = Sequence[Any]

NEEDS_LEDGER: Final = object()
"""The sentinel that `Methods.at_once` returns when a request needs the ledger."""
FEES_MAX: Final = 1_024
"""The maximum number of blocks in one `eth_feeHistory` response, as on other Ethereum nodes."""

COUNT_BITS: Final = 11
"""The number of random low bits in a transaction count.

Combined with the time in milliseconds, the count stays below 2**53, and so exact in JavaScript,
until 2109.
"""

NO_SENDING: Final = (
    "Raw Ethereum transactions are not accepted, because payments are signed as EIP-712 typed "
    "data. Use web3.py with tallystick.web3.Provider, or sign on the `pay` page of the books "
    "service."
)
_SENDING: Final = frozenset(
    {
        "eth_sendRawTransaction",
        "eth_sendTransaction",
        "eth_signTransaction",
        "eth_sign",
        "personal_sign",
    }
)
_FIXED_FUNCTIONS: Final = (Function.NAME, Function.SYMBOL, Function.DECIMALS)


class Methods:
    """The JSON-RPC method dispatcher for one network. New assets can be registered while it
    runs.
    """

    def __init__(self, assets: Assets, version: str, mark: Callable[[], bytes]) -> None:
        """Map the supported JSON-RPC method names to their handlers or constant results.

        `mark` must return new random bytes on each call, for filter ids and nonces.
        """
        self._assets = assets
        self._mark = mark
        self._fixed: Mapping[str, object] = {
            "web3_clientVersion": f"tallystick/{version}",
            "eth_chainId": quantity(assets.chain),
            "net_version": str(assets.chain),
            "net_listening": True,
            "eth_syncing": False,
            "eth_accounts": [],
            "eth_gasPrice": quantity(0),
            "eth_maxPriorityFeePerGas": quantity(0),
            "eth_blobBaseFee": quantity(0),
        }
        self.reading: Mapping[str, Callable[[Reads, Params], object]] = {
            "eth_blockNumber": lambda reads, _: quantity(reads.height),
            "eth_call": self._call,
            "eth_estimateGas": self._estimate,
            "eth_feeHistory": _fees,
            "eth_getBalance": self._coins,
            "eth_getBlockByHash": self._block,
            "eth_getBlockByNumber": self._block,
            "eth_getBlockReceipts": self._block_receipts,
            "eth_getCode": self._code,
            "eth_getLogs": self._logs,
            "eth_getTransactionByHash": self._transaction,
            "eth_getTransactionCount": self._count,
            "eth_getTransactionReceipt": self._receipt,
            "tallystick_assets": lambda *_: list(self._assets.exponents),
            "tallystick_changes": self._changes,
            "tallystick_opened": _opened,
            "tallystick_payee": _payee,
            "tallystick_payer": _payer,
            "tallystick_proofs": _proofs,
            **filters.FilterMethods(assets, mark).table,
        }
        """The handlers that read the ledger, by method name."""

    def at_once(self, method: str, params: Params) -> object:
        """Answer a request that needs no ledger data, such as `eth_chainId`.

        Returns `NEEDS_LEDGER` for any other request.
        """
        found = self._fixed.get(method, NEEDS_LEDGER)
        if found is NEEDS_LEDGER and method == "eth_call" and params:
            return self._fixed_call(params[0])
        return found

    def answer(self, reads: Reads, method: str, params: Params) -> object:
        """Execute a JSON-RPC method and return its result, or raise `RpcError`."""
        found = self.at_once(method, params)
        if found is not NEEDS_LEDGER:
            return found
        work = self.reading.get(method)
        if work is not None:
            return work(reads, params)
        raise not_offered(method)

    def _fixed_call(self, written: object) -> object:
        """Answer an `eth_call` for an asset's name, symbol or decimals without reading the ledger.

        Returns `NEEDS_LEDGER` for any other call.
        """
        called = contract_calls.call_of(self._assets, written)
        if called is None:  # the asset may have been added recently
            return NEEDS_LEDGER
        if called[1].function not in _FIXED_FUNCTIONS:
            return NEEDS_LEDGER
        return data(contract_calls.fixed_answer(self._assets, *called))

    def _call(self, reads: Reads, params: Params) -> str:
        height = height_from(reads, _at(params, 1))
        return data(contract_calls.answer_call(reads, self._assets, _at(params, 0), height))

    def _estimate(self, reads: Reads, params: Params) -> str:
        written = _at(params, 0)
        if not isinstance(written, Mapping):
            raise bad_params("The transaction must be an object with `to` and `data`.")
        contract_calls.check_order(reads, contract_calls.order_of(self._assets, written))
        return quantity(GAS)

    def _coins(self, reads: Reads, params: Params) -> str:
        """Handle `eth_getBalance`. The result is always 0, because there is no native currency."""
        data_from(_at(params, 0), "The address", 20)
        height_from(reads, _at(params, 1))
        return quantity(0)

    def _count(self, reads: Reads, params: Params) -> str:
        """Handle `eth_getTransactionCount`. The ledger has no nonces, so return a time-based
        substitute.

        The block time increases like a nonce, and the random low bits distinguish callers within
        the same block.
        """
        data_from(_at(params, 0), "The address", 20)
        block = reads.block(height_from(reads, _at(params, 1)))
        drawn = int.from_bytes(self._mark()) % (1 << COUNT_BITS)
        return quantity(0 if block is None else (block.time_ms << COUNT_BITS) + drawn)

    def _code(self, reads: Reads, params: Params) -> str:
        """Handle `eth_getCode`. Assets return the INVALID opcode, so libraries see a deployed
        contract.
        """
        height_from(reads, _at(params, 1))
        return (
            "0xfe" if data_from(_at(params, 0), "The address", 20) in self._assets.codes else "0x"
        )

    def _block(self, reads: Reads, params: Params) -> object:
        written = _at(params, 0)
        try:
            height = height_from(reads, written)
        except RpcError as error:
            if error.code == REFUSED:
                return None
            raise
        block = reads.block(height)
        if block is None:
            return None
        payments = reads.payments_in(height)
        if _at(params, 1) is True:
            return block_document(
                block, [transaction_document(each, self._assets) for each in payments]
            )
        return block_document(block, [data(each.digest) for each in payments])

    def _block_receipts(self, reads: Reads, params: Params) -> object:
        height = height_from(reads, _at(params, 0))
        return [receipt_document(each, self._assets) for each in reads.payments_in(height)]

    def _transaction(self, reads: Reads, params: Params) -> object:
        payment = reads.payment(data_from(_at(params, 0), "The hash", 32))
        return None if payment is None else transaction_document(payment, self._assets)

    def _receipt(self, reads: Reads, params: Params) -> object:
        payment = reads.payment(data_from(_at(params, 0), "The hash", 32))
        return None if payment is None else receipt_document(payment, self._assets)

    def _logs(self, reads: Reads, params: Params) -> object:
        wanted = logs_from(reads, self._assets, _at(params, 0))
        return [log_document(each, self._assets) for each in reads.transfers(wanted)]

    def _changes(self, reads: Reads, params: Params) -> object:
        """Handle `tallystick_changes`: return the new logs or blocks since a height that the client
        gives.

        This is for clients that keep their own cursor. Takes [query, height] and returns the
        results after that height, with the new cursor.
        """
        question = filters.parse_filter_query(_at(params, 0))
        news = filters.news(reads, self._assets, question, quantity_from(_at(params, 1), "after"))
        return {"height": quantity(news.height), "found": news.found}


def not_offered(method: str) -> RpcError:
    """Return the error for an unsupported JSON-RPC method."""
    if method in _SENDING:
        return RpcError(REFUSED, NO_SENDING)
    return RpcError(NO_METHOD, f"The method {method[:64]} is not supported.")


def _opened(reads: Reads, params: Params) -> object:
    """Handle `tallystick_opened`: return the position at which an account was opened, or null.

    Takes [account]. A position has the form 48210-17.
    """
    place = reads.opened(data_from(_at(params, 0), "The account", 20))
    return None if place is None else f"{place[0]}-{place[1]}"


def _proofs(reads: Reads, params: Params) -> str:
    """Handle `tallystick_proofs`: return encoded `PaymentProofs` for payments and blocks.

    Takes [[[height, index], …], [height, …]].
    """
    try:
        places = msgspec.convert(_at(params, 0), list[tuple[int, int]])
        heights = msgspec.convert(_at(params, 1) or [], list[int])
    except msgspec.ValidationError:
        raise bad_params(
            "The parameters must be a list of [height, index] payment positions and a list of "
            "block heights."
        ) from None
    if max(len(places), len(heights)) > AT_ONCE_MAX:
        raise RpcError(TOO_MUCH, f"A request can ask for proofs of at most {AT_ONCE_MAX} payments.")
    return data(reads.proofs(places, heights))


def _payee(reads: Reads, params: Params) -> object:
    """Handle `tallystick_payee`: look up the account that receives payments to an Ethereum address.

    Takes [address] and returns the account id and the account's permanent address.
    """
    holder = payee_at(reads, data_from(_at(params, 0), "The address", 20))
    return {"account": data(holder.account), "address": address(holder.address)}


def _payer(reads: Reads, params: Params) -> object:
    """Handle `tallystick_payer`: return the account that a key pays from, and its permanent
    address.

    Takes [address of the key, account or null].
    """
    wanted = _at(params, 1)
    if wanted is None:
        holder = payer_of(reads, data_from(_at(params, 0), "The address", 20))
    else:
        account = data_from(wanted, "The account", 20)
        found = reads.holder_at(account)
        if found is None:
            raise RpcError(REFUSED, f"Account {account.hex()} does not exist.")
        holder = found
    return {"account": data(holder.account), "address": address(holder.address)}


def _fees(reads: Reads, params: Params) -> object:
    """Handle `eth_feeHistory`. All fees are zero."""
    blocks, newest = quantity_from(_at(params, 0), "blockCount"), height_from(reads, _at(params, 1))
    blocks = min(blocks, newest + 1, FEES_MAX)
    shares = _at(params, 2) or []
    found: dict[str, object] = {
        "oldestBlock": quantity(newest + 1 - blocks),
        "baseFeePerGas": [quantity(0)] * (blocks + 1),
        "gasUsedRatio": [0.0] * blocks,
    }
    if isinstance(shares, list | tuple) and shares:
        found["reward"] = [[quantity(0)] * min(len(shares), 100)] * blocks
    return found


def _at(params: Params, position: int) -> Any:
    return params[position] if position < len(params) else None
