"""Tests that the optimized EIP-712 digest matches eth-account's generic implementation for every
transaction type and extreme value.
"""

from typing import Any

import pytest
from eth_account import Account
from eth_account.messages import encode_typed_data
from eth_utils.crypto import keccak as eth_keccak
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from tallystick.network.wire.eip712 import Digester, Domain, build_typed_data, keccak
from tallystick.network.wire.keys import verify_spend_signature
from tallystick.network.wire.transactions import Transaction
from tests.unit.network.wire.examples import CHAIN, EVERY_KIND, transfer
from tests.unit.network.wire.strategies import CHAINS, TRANSACTIONS, bytes_of_size

DOMAIN = Domain(CHAIN, b"\x77" * 32)
DIGESTER = Digester(DOMAIN)


def generic_digest(domain: Domain, transaction: Transaction) -> bytes:
    signable = encode_typed_data(full_message=build_typed_data(domain, transaction))
    return bytes(eth_keccak(b"\x19" + signable.version + signable.header + signable.body))


@settings(max_examples=300, deadline=None)
@given(TRANSACTIONS, CHAINS, bytes_of_size(32))
def test_compiled_digest_matches_eth_account(
    transaction: Transaction, chain: int, genesis_hash: bytes
) -> None:
    domain = Domain(chain, genesis_hash)
    assert Digester(domain).digest(transaction) == generic_digest(domain, transaction)


@pytest.mark.parametrize("transaction", EVERY_KIND, ids=lambda each: type(each).__name__)
def test_typed_data_wallet_signature_verifies(
    transaction: Transaction,
) -> None:
    account = Account.from_key(b"\x09" * 32)
    signed = account.sign_typed_data(full_message=build_typed_data(DOMAIN, transaction))
    key = account._key_obj.public_key.to_compressed_bytes()
    assert verify_spend_signature(key, DIGESTER.digest(transaction), bytes(signed.signature[:64]))


UNSIGNED_FIELDS = {"chain", "attestations", "witnesses"}


def alter_value(value: Any) -> Any:
    if isinstance(value, bool):
        return not value
    if isinstance(value, int):
        return value + 1
    if isinstance(value, str):
        return value + "X"
    if isinstance(value, bytes):
        return value[:-1] + bytes([value[-1] ^ 1])
    return value[:-1]


@pytest.mark.parametrize("transaction", EVERY_KIND, ids=lambda each: type(each).__name__)
def test_every_signed_field_changes_digest(transaction: Transaction) -> None:
    digests = {DIGESTER.digest(transaction)}
    names = [name for name in transaction.__struct_fields__ if name not in UNSIGNED_FIELDS]
    for name in names:
        changed = replace(transaction, **{name: alter_value(getattr(transaction, name))})
        digests.add(DIGESTER.digest(changed))
    assert len(digests) == 1 + len(names)
    other_chain = replace(transaction, chain=transaction.chain + 1)
    assert DIGESTER.digest(other_chain) == DIGESTER.digest(transaction)


def test_digest_depends_on_chain_and_genesis() -> None:
    digests = {
        Digester(Domain(chain, salt)).digest(transfer())
        for chain in (1, 2)
        for salt in (bytes(32), b"\x01" * 32)
    }
    assert len(digests) == 4


@given(st.lists(st.text(max_size=12), min_size=300, max_size=300, unique=True))
@settings(max_examples=3, deadline=None)
def test_asset_cache_eviction_does_not_change_digests(codes: list[str]) -> None:
    """A malicious client can use any number of asset codes. An evicted hash is simply
    recomputed.
    """
    digester = Digester(DOMAIN)
    first = [digester.digest(replace(transfer(), asset=code)) for code in codes]
    second = [digester.digest(replace(transfer(), asset=code)) for code in codes]
    assert first == second
    assert len(set(first)) == len(codes)


def test_keccak_differs_from_sha3() -> None:
    assert keccak(b"").hex().startswith("c5d2460186f7233c927e7db2dcc703c0")
