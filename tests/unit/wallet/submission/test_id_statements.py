"""The wallet's conclusions from the ids that pruned validators remember, without books."""

import asyncio
import json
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
from tallystick.network.proofs.return_statements import RETURN_STATEMENT, ReturnStatement
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.wallet.errors import Archived, Unreachable
from tallystick.wallet.history.client import BooksClient
from tallystick.wallet.payment_requests import gateway_returns
from tallystick.wallet.submission.used_ids import NoOutcome, UsedBefore, Word
from tallystick.wallet.submission.validator_lookups import ReturnsLookup
from tallystick.wallet.verification import epoch_download
from tests.unit.wallet.fake_cluster import LONG_TIMEOUTS, FakeCluster
from tests.unit.wallet.fake_node import FakeNode, settle_all
from tests.unit.wallet.networks import NOW_MS, small_network

ID = derive_payment_id("pacs.008", "eb6305c9-1f7f-49de-aed0-16487c27b42d")
PAID = IdUse(7, 0, 1, Status.SETTLED)
PAYMENT = SimpleNamespace(
    id=ID,
    place="3-0",
    payment_place="3-0",
    counterparty=b"p" * 20,
    moved="1.00",
    asset="USD",
    receipt=None,
)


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
        self.wallet = await self.cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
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
        payload = id_statements.ID_STATEMENT.encode(IdStatement(NOW_MS, 1, True, uses))
        return self.sign_payload(id_statements.ID_QUERY.encode(query), signer, epoch, payload)

    def sign_payload(self, encoded_query, signer, epoch, payload):
        key, checker = derive_key(signer, epoch), self.wallet.checker
        domain, public_key = (checker._verifier.chain, checker.genesis.lane), bytes(key.verify_key)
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


async def test_one_validator_cannot_blank_the_terms(validators):
    use = validators.uses[validators.wallet.account, ID] = replace(PAID, terms=b"t" * 16)
    validators.forge_first_response = lambda query, signer: [
        validators.sign(query, signer, 2, ((ID, PAID),))
    ]
    with pytest.raises(UsedBefore, match="already paid") as caught:
        await validators.look_up()
    assert caught.value.use == use


async def test_id_with_unknown_terms_is_not_called_paid(validators):
    validators.uses[validators.wallet.account, ID] = PAID
    with pytest.raises(UsedBefore, match="already used in block 7, but too few"):
        await validators.look_up()


@pytest.mark.parametrize("lists_one", [False, True])
async def test_lookup_is_repeated_if_the_validator_set_has_grown(
    validators, monkeypatch, lists_one
):
    async def learn_larger_set(*arguments):
        verifier._newest_members = known
        await validators.learn_epoch(*arguments)

    async def respond(node, request):
        if "relay" in request.query:
            validators.forge_first_response = lambda query, _: [
                validators.sign(query, signer, 2, ()) for signer in signers
            ]
        return await respond_alone(node, request)

    if lists_one:
        validators.wallet = await validators.cluster.start(settle_all, timeouts=LONG_TIMEOUTS)
        validators.cluster.nodes.reverse()
    wallet, respond_alone = validators.wallet, validators.respond
    verifier = wallet.checker._verifier
    known, signers = verifier.newest_members, wallet.checker.members.ids[:2]
    verifier._newest_members = replace(known, members=known.members[:3])
    assert wallet.checker.members.faults == 0
    monkeypatch.setattr(epoch_download, "download_epoch_steps", learn_larger_set)
    monkeypatch.setattr(validators, "respond", respond)
    assert (await wallet.used_ids.query_validators(wallet.account, [ID])).tally.is_complete


@pytest.mark.parametrize("query", ["receipt", "ids", "returns"])
async def test_one_validator_cannot_hide_that_the_set_has_grown(validators, monkeypatch, query):
    async def download(_endpoints, endpoint, _trust):
        asked.append(endpoint.name)
        if endpoint.name == nodes[3].name:
            await asyncio.Event().wait()
        if endpoint.name != nodes[0].name:
            verifier._newest_members = grown

    async def deny_return(lookup, endpoint):
        payload = RETURN_STATEMENT.encode(ReturnStatement())
        statement = validators.sign_payload(lookup._query, grown.members[0].id, 1, payload)
        body = json.dumps({"statements": [statement]}).encode()
        return SimpleNamespace(status=200, body=body, node=endpoint.name, key=endpoint.entry.pin)

    wallet, nodes, asked = validators.wallet, validators.cluster.nodes, []
    verifier = wallet.checker._verifier
    grown = verifier.newest_members
    verifier._newest_members = replace(grown, members=grown.members[:3])
    monkeypatch.setattr(epoch_download, "_download_from_node", download)
    validators.uses[wallet.account, ID] = PAID
    if query == "receipt":
        nodes[0].pruned = False
        results = await asyncio.gather(
            validators.look_up(), validators.look_up(), return_exceptions=True
        )
        assert [type(result) for result in results] == [UsedBefore] * 2
    elif query == "ids":
        validators.forge_first_response = lambda ids, signer: [validators.sign(ids, signer, 1, ())]
        assert (await wallet.used_ids.find_candidates(wallet.account, [ID]))[0] == {ID}
    else:
        monkeypatch.setattr(ReturnsLookup, "_send_request", deny_return)
        with pytest.raises(Unreachable):
            await gateway_returns.query_validators(wallet, PAYMENT, 0, 0)
    assert asked == [node.name for node in nodes]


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
    validators.wallet = wallet = await validators.cluster.start(settle_all, timeouts=LONG_TIMEOUTS)
    validators.cluster.nodes.reverse()
    monkeypatch.setattr(BooksClient, "known", True)
    monkeypatch.setattr(BooksClient, "outcome", AsyncMock(side_effect=Unreachable("It is down.")))
    signers = wallet.checker.members.ids[:signer_count]
    validators.forge_first_response = lambda query, _: [
        validators.sign(query, signer, 2, ()) for signer in signers
    ]
    assert await validators.look_up() == NoOutcome(Word.MEMBERS)


async def test_books_expose_the_only_listed_validator_if_it_relays_nothing(validators, monkeypatch):
    validators.wallet = wallet = await validators.cluster.start(settle_all, timeouts=LONG_TIMEOUTS)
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


@pytest.mark.parametrize(
    ("votes", "settled_minor"),
    [
        ([(0, 1, 0), (1, 1, 5), (2, 1, 5)], 5),
        ([(0, 1, 0)] * 2, None),
        ([(0, 0, 0), (1, 0, 0)], None),
    ],
    ids=["one liar", "repeated signer", "retired keys"],
)
async def test_returned_amount_needs_enough_current_validators(
    validators, monkeypatch, votes, settled_minor
):
    async def relay(lookup, endpoint):
        ids, encode = wallet.checker.members.ids, RETURN_STATEMENT.encode
        statements = [
            validators.sign_payload(
                lookup._query, ids[node], epoch, encode(ReturnStatement(amount))
            )
            for node, epoch, amount in votes
        ]
        body = json.dumps({"statements": statements}).encode()
        return SimpleNamespace(status=200, body=body, node=endpoint.name, key=endpoint.entry.pin)

    wallet = validators.wallet
    monkeypatch.setattr(ReturnsLookup, "_send_request", relay)
    lookup = ReturnsLookup(
        wallet.endpoints, wallet.checker, gateway_returns._build_query(wallet, PAYMENT, 0)
    )
    await lookup.run()
    assert (lookup.agreed and lookup.agreed.settled_minor) == settled_minor


async def test_returns_are_left_to_the_books_only_if_validators_lack_ids(validators, monkeypatch):
    wallet = validators.wallet
    with pytest.raises(Unreachable, match="No refund was sent"):  # they do not answer the query
        await gateway_returns.fetch_returned_amount(wallet, PAYMENT, [], 0)
    monkeypatch.setattr(gateway_returns, "query_validators", AsyncMock(return_value=None))
    monkeypatch.setattr(wallet.reader, "balance", AsyncMock(side_effect=Archived("Pruned.")))
    fetch = AsyncMock(return_value=SimpleNamespace(settled_minor="7", pending_minor="0"))
    monkeypatch.setattr(BooksClient, "fetch_returned_amount", fetch)
    assert await gateway_returns.fetch_returned_amount(wallet, PAYMENT, [], None) == (7, 0)
    fetch.side_effect = Unreachable("It is down.")
    with pytest.raises(Unreachable):
        await gateway_returns.fetch_returned_amount(wallet, PAYMENT, [], None)


async def test_incomplete_ids_leave_returns_to_the_books_unless_a_validator_objects(
    validators, monkeypatch
):
    async def ask(*statements):
        monkeypatch.setattr(ReturnsLookup, "statements", statements)
        return await gateway_returns.query_validators(validators.wallet, PAYMENT, 0, 0)

    monkeypatch.setattr(ReturnsLookup, "run", AsyncMock())
    incomplete = ReturnStatement(missing="ids")
    assert await ask(incomplete, incomplete, ReturnStatement()) is None
    for others in [ReturnStatement()], [incomplete, ReturnStatement(5)]:
        with pytest.raises(Unreachable, match="does not reach back"):
            await ask(incomplete, *others)
