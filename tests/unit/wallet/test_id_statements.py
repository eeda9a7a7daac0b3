"""The wallet's conclusions from the ids that pruned validators remember, without books."""

import asyncio
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from aiohttp import web
from msgspec.structs import replace
from nacl.signing import SigningKey

from tallystick.network.proofs import id_statements
from tallystick.network.proofs.cosignatures import Cosignature, build_read_key_message
from tallystick.network.proofs.id_statements import IdQuery, IdStatement, IdUse, SignedResponse
from tallystick.network.proofs.receipts import Status
from tallystick.network.proofs.uetr_ids import derive_payment_id, derive_return_ids
from tallystick.wallet.errors import Archived, Unreachable
from tallystick.wallet.history.client import BooksClient
from tallystick.wallet.payment_requests import gateway_returns
from tallystick.wallet.submission.used_ids import NoOutcome, UsedBefore, Word
from tallystick.wallet.verification import epoch_download
from tests.unit.wallet import fake_cluster
from tests.unit.wallet.fake_cluster import LONG_TIMEOUTS, FakeCluster
from tests.unit.wallet.fake_node import FakeNode, settle_all
from tests.unit.wallet.networks import NOW_MS, small_network

ID = derive_payment_id("pacs.008", "eb6305c9-1f7f-49de-aed0-16487c27b42d")
PAID = IdUse(7, 0, 1, Status.SETTLED)


def derive_key(signer, epoch):
    return SigningKey(bytes([signer, epoch]) * 16)


class Validators:
    """Validators in epoch 2, whose keys have all changed since the wallet's epoch 1."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.uses = {}
        self.can_sign = True
        self.forge_first_response = None

    async def connect(self):
        self.wallet = await self.cluster.start(*[settle_all] * 4, patience=LONG_TIMEOUTS)
        for node in self.cluster.nodes:
            node.pruned = True
        await self.learn_epoch(None, None, 1)

    async def learn_epoch(self, _endpoints, _trust, epoch):
        verifier = self.wallet.checker._verifier
        known = verifier.newest_members
        members = tuple(
            replace(member, vote_key=bytes(derive_key(member.id, epoch).verify_key))
            for member in known.members
        )
        verifier._newest_members = replace(known, epoch=epoch, members=members)

    def sign(self, query, signer, epoch, uses):
        key, checker = derive_key(signer, epoch), self.wallet.checker
        domain, public_key = (checker._verifier.chain, checker.genesis.lane), bytes(key.verify_key)
        payload = id_statements.ID_STATEMENT.encode(IdStatement(NOW_MS, 1, True, uses))
        encoded_query = id_statements.ID_QUERY.encode(query)
        messages = (
            build_read_key_message(*domain, epoch, public_key),
            id_statements.build_response_statement(*domain, encoded_query, payload),
        )
        signatures = (key.sign(message).signature for message in messages)
        response = SignedResponse(payload, Cosignature(signer, epoch, public_key, *signatures))
        return id_statements.SIGNED_RESPONSE.encode(response).hex()

    async def respond(self, node, request):
        account = bytes.fromhex(request.match_info["account"])
        ids = tuple(map(bytes.fromhex, (await request.json())["ids"]))
        query = IdQuery(account, ids, bytes.fromhex(request.query["nonce"]))
        signer = self.wallet.checker.members.ids[self.cluster.nodes.index(node)]
        uses = tuple((id_, self.uses[account, id_]) for id_ in ids if (account, id_) in self.uses)
        statements = [self.sign(query, signer, 2, uses)] if self.can_sign else []
        forge, self.forge_first_response = self.forge_first_response, None
        if forge:
            uses, statements = (), forge(query, signer)
        else:
            await asyncio.sleep(0.02)  # a forged response arrives first
        used = [id_.hex() for id_, _ in uses]
        return web.json_response(
            {"used": used, "complete": True, "from_height": 1, "statements": statements}
        )

    async def look_up(self):
        return await self.wallet.used_ids.outcome_ever(self.wallet.account, ID, 0)


@pytest.fixture
async def validators(tmp_path, monkeypatch):
    async def respond(node, request):
        return await result.respond(node, request)

    result = Validators(FakeCluster(small_network(), tmp_path))
    monkeypatch.setattr(FakeNode, "_handle_used_ids", respond)
    monkeypatch.setattr(fake_cluster, "FakeNode", partial(FakeNode, supports_id_lookups=True))
    monkeypatch.setattr(epoch_download, "download_epoch_steps", result.learn_epoch)
    await result.connect()
    yield result
    await result.cluster.stop()


@pytest.mark.parametrize("has_leaked_keys", [False, True])
async def test_use_is_found_after_keys_change(validators, has_leaked_keys):
    wallet = validators.wallet
    validators.uses[wallet.account, ID] = PAID
    if has_leaked_keys:
        validators.forge_first_response = lambda query, _: [
            validators.sign(query, signer, 1, ()) for signer in wallet.checker.members.ids
        ]
    with pytest.raises(UsedBefore) as caught:
        await validators.look_up()
    assert caught.value.use == PAID


async def test_one_false_claim_does_not_block_a_payment(validators):
    validators.forge_first_response = lambda query, signer: [
        validators.sign(query, signer, 2, ((ID, PAID),))
    ]
    assert await validators.look_up() == NoOutcome(Word.MEMBERS)


async def test_use_is_not_ignored_if_validators_cannot_sign(validators):
    validators.can_sign = False
    assert await validators.look_up() == NoOutcome(Word.MEMBERS)
    validators.uses[validators.wallet.account, ID] = PAID
    with pytest.raises(Unreachable, match="reports that the id was used"):
        await validators.look_up()


@pytest.mark.parametrize("signer_count", [0, 1, 2])
async def test_only_listed_validator_needs_no_books(validators, monkeypatch, signer_count):
    validators.wallet = wallet = await validators.cluster.start(settle_all, patience=LONG_TIMEOUTS)
    validators.cluster.nodes.reverse()
    monkeypatch.setattr(BooksClient, "known", True)
    monkeypatch.setattr(BooksClient, "outcome", AsyncMock(side_effect=Unreachable("It is down.")))
    signers = wallet.checker.members.ids[:signer_count]
    validators.forge_first_response = lambda query, _: [
        validators.sign(query, signer, 2, ()) for signer in signers
    ]
    assert await validators.look_up() == NoOutcome(Word.MEMBERS)


async def test_books_expose_the_only_listed_validator_if_it_relays_nothing(validators, monkeypatch):
    validators.wallet = wallet = await validators.cluster.start(settle_all, patience=LONG_TIMEOUTS)
    validators.cluster.nodes.reverse()
    monkeypatch.setattr(BooksClient, "known", True)
    monkeypatch.setattr(BooksClient, "outcome", AsyncMock(side_effect=Archived("It was paid.")))
    find_candidates = partial(wallet.used_ids.find_candidates, wallet.account, [ID])
    with pytest.raises(Archived):
        await validators.look_up()
    assert await find_candidates() == ({ID}, True)
    wallet.used_ids.has_own_history = True
    assert await find_candidates() == (set(), False)
    for ask, result in (
        (find_candidates, (set(), True)),
        (validators.look_up, NoOutcome(Word.MEMBERS)),
    ):
        validators.forge_first_response = lambda query, _: [
            validators.sign(query, signer, 2, ()) for signer in wallet.checker.members.ids[:2]
        ]
        assert await ask() == result


async def test_pruned_return_from_another_account_stops_a_refund(validators, monkeypatch):
    wallet, gateway = validators.wallet, b"g" * 20
    bank = wallet.checker.genesis.participants[0].id
    monkeypatch.setattr(
        wallet.reader, "balance", AsyncMock(return_value=SimpleNamespace(participant=bank))
    )
    monkeypatch.setattr(
        gateway_returns, "fetch_settlement_account", AsyncMock(return_value=gateway)
    )
    monkeypatch.setattr(gateway_returns, "fetch_funded_accounts", AsyncMock(return_value=[gateway]))
    payment = SimpleNamespace(id=ID, place="3-0")
    first_id, second_id, *_ = derive_return_ids(ID)
    validators.uses[gateway, first_id] = replace(PAID, status=Status.REJECTED)
    assert await gateway_returns.fetch_returned_amount(wallet, payment, [], None) == (0, 0)
    validators.uses[gateway, second_id] = PAID
    with pytest.raises(UsedBefore, match="already paid"):
        await gateway_returns.fetch_returned_amount(wallet, payment, [], None)
