"""Tests signed reads across a validator set change and with faulty co-signers.

Block 1 ends epoch 0, and validator 101 replaces validator 1.
"""

import asyncio
from hashlib import sha256

import pytest
from msgspec.structs import replace
from yarl import URL

from tallystick.network.proofs.receipts import BlockProof
from tallystick.network.proofs.signed_reads import SIGNED_STATEMENTS, SignedStatements
from tallystick.network.proofs.state_records import (
    record_to_bytes,
    record_to_statement,
    verify_record,
)
from tallystick.network.proofs.trust import get_shared_trust
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import Unreachable
from tallystick.wallet.reads.node_reader import Reader
from tallystick.wallet.transport.endpoints import Endpoints, HttpAnswer
from tallystick.wallet.transport.network_file import EndpointEntry
from tallystick.wallet.transport.tls import Credentials
from tallystick.wallet.verification.response_checks import Checker
from vectors.examples import ExampleNetwork
from vectors.receipts import ReceiptBuilder, make_epoch_step
from vectors.signed_reads import sign_record
from vectors.statements import ExampleStatement


class FakeValidators(Endpoints):
    """Validators that sign one record, each in the epoch that `epochs` gives for it."""

    def __init__(self, epochs: dict[int, int]) -> None:
        entries = [
            EndpointEntry(f"node-{node}", "https://unused", sha256(bytes([node])).hexdigest(), node)
            for node in epochs
        ]
        super().__init__(entries, Credentials(token="token"))
        self.epochs, self.network = epochs, ExampleNetwork()
        self.step = step = make_epoch_step(ReceiptBuilder(self.network))
        block = BlockProof(step.header, step.result, step.certificate)
        self.record = replace(ExampleStatement(self.network).records[0], key=b"rules", block=block)
        self.tamper = lambda node, record: record
        self.hanging: set[int] = set()
        self.cosigners: list[int] = []
        genesis = self.network.genesis
        self.reader = Reader(self, Checker(genesis), Terms.of(genesis))

    async def call(self, endpoint, method, path, **options):
        node, is_cosigner = endpoint.entry.node, "at" in URL(path).query
        if is_cosigner:
            self.cosigners.append(node)
        if node in self.hanging:
            await asyncio.Event().wait()
        epoch = self.epochs[node]
        record = sign_record(self.network, self.record, [node], epoch)
        record = self.tamper(node, replace(record, epoch_step=self.step if epoch else None))
        content_type, body = "application/json", record_to_bytes(record)
        if is_cosigner:
            statements = (record_to_statement(record),)
            signed = SignedStatements(statements, record.epoch_step, record.signatures)
            content_type, body = "application/msgpack", SIGNED_STATEMENTS.encode(signed)
        return HttpAnswer(endpoint.name, 200, content_type, body, key=endpoint.entry.pin)


def list_signers(record) -> list[tuple[int, int]]:
    return [(signature.signer, signature.epoch) for signature in record.signatures]


async def test_read_survives_an_epoch_change_after_the_first_response():
    validators = FakeValidators({0: 0, 2: 1, 3: 1, 101: 1})

    def begin_next_epoch(node, record):
        validators.epochs[0] = 1
        return record

    validators.tamper = begin_next_epoch
    record = await validators.reader.record("rules", for_file=True)
    assert list_signers(record) == [(0, 1), (2, 1), (3, 1)]
    assert verify_record(record, validators.network.genesis).ok


async def test_validator_that_is_still_in_the_old_epoch_does_not_count():
    validators = FakeValidators({1: 0, 2: 1, 0: 0, 3: 1})
    assert list_signers(await validators.reader.record("rules")) == [(2, 1), (3, 1)]


async def test_retired_keys_are_refused_once_the_next_epoch_is_known():
    validators = FakeValidators({0: 0, 1: 0, 2: 0, 3: 0})
    assert list_signers(await validators.reader.record("rules")) == [(0, 0), (1, 0)]
    get_shared_trust(validators.network.genesis).extend([validators.step])
    with pytest.raises(Unreachable, match="validator set has changed"):
        await validators.reader.record("rules")


async def test_unresponsive_cosigner_is_skipped_and_then_queried_last(monkeypatch):
    validators = FakeValidators({0: 0, 1: 0, 2: 0, 3: 0})
    validators.hanging = {1}
    assert len((await validators.reader.record("rules", for_file=True)).signatures) == 3
    await asyncio.sleep(0)  # lets the cancelled request record its latency
    monkeypatch.setattr("tallystick.wallet.transport.endpoints.SLOW_THRESHOLD_DEFAULT", (1.0, 0.01))
    validators.cosigners.clear()
    await validators.reader.record("rules")
    assert 1 not in validators.cosigners


@pytest.mark.parametrize("forger", [0, 1])
async def test_invalid_signature_is_attributed_to_its_signer_and_replaced(forger):
    validators = FakeValidators({0: 0, 1: 0, 2: 0, 3: 0})

    def forge_signature(node, record):
        forged = replace(record.signatures[0], signature=bytes(64))
        return replace(record, signatures=(forged,)) if node == forger else record

    validators.tamper = forge_signature
    record = await validators.reader.record("rules", for_file=True)
    assert verify_record(record, validators.network.genesis).ok
    failures = [endpoint.last_failure for endpoint in validators.all if endpoint.failures]
    assert [failure.partition(":")[0] for failure in failures] == [
        f"node-{forger} returned an invalid signature"
    ]


async def test_relayed_signature_counts_once():
    validators = FakeValidators({0: 0, 1: 0})
    only_signature = sign_record(validators.network, validators.record, [0])
    validators.tamper = lambda node, record: only_signature
    with pytest.raises(Unreachable, match="Only 1 of the 2"):
        await validators.reader.record("rules")


async def test_retired_validators_tls_key_no_longer_counts():
    validators = FakeValidators({0: 1, 2: 1, 3: 1, 101: 1})
    checker = validators.reader._checker
    staying, retired = (member.tls_key_hash for member in checker.genesis.members[:2])
    assert checker.is_member(retired)
    await validators.reader.record("rules")
    assert (checker.is_member(staying), checker.is_member(retired)) == (True, False)
