"""Writes golden histories: short plays in which every kind of transaction meets every reason to say no.

    .venv/bin/python -m tests.vectors.levels.playing LEVEL > tests/vectors/levels/LEVEL.json

The last digest belongs into the level's line in `contracts/protocol_levels.py`. A level that a release has brought out is never written again: its
file only says that nothing has changed. That of level 1 was written by release 0.1.0. Every key is made
from a repeated byte, so the same play gives the same bytes.
"""

import sys
from collections.abc import Callable
from hashlib import sha256
from typing import Any, cast

import msgspec
from coincurve import PrivateKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from tallystick.contracts.state import PARTICIPANT, participant_key
from tallystick.network.proofs.governance_records import (
    ROLE,
    RULES_KEY,
    SCORES_OFF,
    latest,
    limits_in,
    replaced,
    role_key,
)
from tallystick.network.wire.bls import SecretKey
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import (
    GENESIS,
    AssetEntry,
    Genesis,
    Parameters,
    ParticipantEntry,
    RuleEntry,
    account_id,
)
from tallystick.network.wire.ids import AccountId, NodeId, ParticipantId, PaymentId
from tallystick.network.wire.membership import CheckpointKey, MemberEntry, SpareEntry
from tallystick.network.wire.transactions import (
    ActivateSpare,
    Appoint,
    Attest,
    Change,
    ChangeMembers,
    Decide,
    Issue,
    NewAsset,
    NewLimit,
    NewRole,
    NewTier,
    OpenAccount,
    Payment,
    ReplaceKeys,
    Ruling,
    Subject,
    Transaction,
    Transfer,
    TwoAbove,
    Witness,
)
from tallystick.network.wire.transactions.codec import encode
from tests.deciding import money_of
from tests.vectors.levels.replaying import History, Replay

HOUR_MS = 3_600_000
START_MS = 480_000 * HOUR_MS
GOVERNOR, ALDER, BIRCH = ParticipantId(1), ParticipantId(2), ParticipantId(3)


def spend_key(byte: int) -> PrivateKey:
    return PrivateKey(bytes([byte]) * 32)


def public(*secrets: int) -> tuple[bytes, ...]:
    return tuple(sorted(spend_key(each).public_key.format() for each in secrets))


def vote_key(byte: int) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(bytes([byte]) * 32)


def member(number: int, bank: ParticipantId, key: int | None = None) -> MemberEntry:
    """Member n votes with the key of byte 0x10 + n, or with another one."""
    voting = vote_key(0x10 + number % 64 if key is None else key).public_key().public_bytes_raw()
    return MemberEntry(NodeId(number), f"node-{number}", bank, voting, sha256(voting).digest())


def checkpoint_key(number: int, byte: int | None = None) -> CheckpointKey:
    secret = SecretKey(bytes([0x20 + number % 64 if byte is None else byte]) * 32)
    return CheckpointKey(NodeId(number), secret.public_key, secret.prove_possession())


def genesis() -> Genesis:
    """Three participants, four members, two assets; limits for tiers 1 and 3 only. Root accounts sign with the participant's number as
    secret, Alder's with two keys."""
    return Genesis(
        1,
        "golden",
        0,
        "pbft",
        START_MS,
        Parameters(max_validity_ms=HOUR_MS, window_ms=60_000, block_transactions_max=64),
        tuple(member(number, ParticipantId(1 + number % 3)) for number in range(4)),
        (
            ParticipantEntry(GOVERNOR, "Central bank", public(1), 1, bytes([1]) * 16),
            ParticipantEntry(ALDER, "Alder", public(2, 9), 2, bytes([2]) * 16),
            ParticipantEntry(BIRCH, "Birch", public(3), 1, bytes([3]) * 16),
        ),
        (AssetEntry("EUR", 2, GOVERNOR, 10**9), AssetEntry("JPY", 0, BIRCH, 10**6)),
        tuple(
            RuleEntry(rule, 1, "EUR", tier, limit * scale)
            for rule, limit in ((1, 500), (4, 1_000))
            for tier, scale in ((1, 1), (3, 10_000))
        ),
        GOVERNOR,
        (SpareEntry(NodeId(101), ALDER), SpareEntry(NodeId(102), BIRCH)),
        tuple(checkpoint_key(number) for number in range(4)),
    )


class Play:
    """Signs transactions and executes them in blocks; `history` is what came of it."""

    def __init__(self, level: int) -> None:
        self.ledger = Replay(genesis(), level)
        self.time_ms = START_MS
        self.history = History(level, GENESIS.encode(self.ledger.genesis).hex(), [])
        self._count = 0

    def root(self, bank: ParticipantId) -> AccountId:
        return account_id(self.ledger.chain, bank, 0)

    def say(
        self, kind: Callable[..., Transaction], account: bytes, secrets: tuple[int, ...], **own: Any
    ) -> bytes:
        """A signed transaction with an id of its own, valid for 30 seconds, unless `own` says otherwise."""
        self._count += 1
        envelope = {
            "chain": self.ledger.chain,
            "lane": 0,
            "account": AccountId(account),
            "id": PaymentId(self._count.to_bytes(32, "big")),
            "valid_until_ms": self.time_ms + 30_000,
            "payload_root": bytes(32),
        }
        draft = kind(**(envelope | own))
        digest = self.ledger.digester.digest(draft)
        witnesses = [
            Witness(0, key.public_key.format(), key.sign_recoverable(digest, hasher=None)[:64])
            for key in map(spend_key, secrets)
        ]
        return encode(replace(draft, witnesses=tuple(sorted(witnesses, key=lambda each: each.key))))

    def wait(self, for_ms: int) -> None:
        """Let time pass without a block."""
        self.time_ms += for_ms

    def block(self, *raws: bytes) -> list[int]:
        """Execute a block a second later. Return the numbers of its transactions' reasons, 0 for each that settled."""
        self.time_ms += 1_000
        result = self.ledger.play(self.time_ms, raws)
        said = [raw.hex() for raw in raws]
        self.history.blocks.append((self.time_ms, said, self.ledger.digest.hex()))
        return list(result.reasons)

    # -- words --

    def pays(self, payer: bytes, payee: bytes, amount: int, *secrets: int, **own: Any) -> bytes:
        fields = {"creditor": AccountId(payee), "asset": "EUR", "amount_minor": amount} | own
        return self.say(Transfer, payer, secrets, **fields)

    def issues(self, payee: bytes, amount: int, secret: int = 1, **own: Any) -> bytes:
        fields = {"creditor": AccountId(payee), "asset": "EUR", "amount_minor": amount} | own
        return self.say(Issue, self.root(ParticipantId(secret)), (secret,), **fields)

    def opens(self, bank: ParticipantId, secrets: tuple[int, ...], keys: tuple[int, ...], **own: Any) -> bytes:  # fmt: skip
        fields = {"keys": public(*keys), "threshold": 1, "tier": 1, "seed": bytes(keys[:1]) * 16}
        return self.say(OpenAccount, self.root(bank), secrets, **(fields | own))

    def changes_members(self, *secrets: int, bank: ParticipantId = GOVERNOR, **own: Any) -> bytes:
        """By the governor, if not by another bank. Nobody leaves or joins but whom `own` names."""
        fields = {"leaving": (), "joining": (), "spares": ()} | own
        return self.say(ChangeMembers, self.root(bank), secrets, **fields)

    def changes(self, *secrets: int, bank: ParticipantId = GOVERNOR, **own: Any) -> bytes:
        """By the governor, if not by another bank. Nothing changes but what `own` names: a sign of life."""
        fields = {"limits": (), "tiers": (), "assets": (), "roles": ()} | own
        return self.say(Change, self.root(bank), secrets, **fields)

    def activates(self, bank: ParticipantId, secrets: tuple[int, ...], old: int, spare: int, **own: Any) -> bytes:  # fmt: skip
        new = member(spare, bank)
        fields = {
            "member": NodeId(old),
            "spare": NodeId(spare),
            "vote_key": new.vote_key,
            "tls_key_hash": new.tls_key_hash,
            "checkpoint_keys": (checkpoint_key(spare),),
        }
        return self.say(ActivateSpare, self.root(bank), secrets, **(fields | own))


def payments(play: Play) -> None:
    """Accounts, money, limits, balances; ids that are taken and free again; keys that change."""
    nobody = AccountId(b"\xee" * 20)
    alder, birch, governor = map(play.root, (ALDER, BIRCH, GOVERNOR))
    play.block(
        play.opens(ALDER, (2, 9), (4, 5), threshold=2),
        play.opens(BIRCH, (3,), (6,)),
        play.opens(BIRCH, (3,), (7,), tier=2),
        play.opens(ALDER, (2,), (6,)),
    )
    alice, bob, carol = (
        account_id(play.ledger.chain, bank, serial)
        for bank, serial in ((ALDER, 1), (BIRCH, 1), (BIRCH, 2))
    )
    play.block(
        play.issues(alice, 5_000),
        play.issues(carol, 50),
        play.issues(birch, 2_000_000),
        play.issues(alice, 10**9),
        play.issues(nobody, 1),
        play.issues(alice, 1, asset="USD"),
        play.issues(alice, 1, 3),
        play.issues(bob, 900, 3, asset="JPY"),
    )
    play.block(
        play.pays(alice, bob, 450, 4, 5),
        play.pays(alice, bob, 501, 4, 5),
        play.pays(alice, bob, 300, 4, 5),
        play.pays(alice, bob, 251, 4, 5),
        play.pays(bob, alice, 451, 6),
        play.pays(carol, bob, 1, 7),
        play.pays(bob, alice, 1, 6, asset="USD"),
        play.pays(bob, bob, 1, 6),
        play.pays(bob, nobody, 1, 6),
        play.pays(nobody, bob, 1, 6),
        play.pays(bob, alice, 1, 7),
        play.pays(bob, alice, 1, 6, settle_by_ms=play.time_ms),
        play.pays(bob, alice, 1, 6, settle_by_ms=play.time_ms + 5_000),
        play.pays(birch, governor, 400_000, 3, payload_root=b"\x5a" * 32),
        play.pays(alder, birch, 1, 2, 9),
        play.say(OpenAccount, bob, (6,), keys=public(8), threshold=1, tier=1, seed=bytes(16)),
    )
    once = {"id": PaymentId(b"\x77" * 32)}
    play.block(play.pays(bob, alice, 7, 6, **once), play.pays(bob, alice, 8, 6, **once))
    for hours in (1, 2):
        play.wait(hours * HOUR_MS)
        play.block(play.pays(bob, alice, 9, 6, **once))
    play.block(
        play.say(ReplaceKeys, bob, (6,), holder=bob, keys=public(10, 11), threshold=2),
        play.pays(bob, alice, 2, 6),
        play.pays(bob, alice, 2, 10, 11),
        play.say(ReplaceKeys, birch, (3,), holder=carol, keys=public(12), threshold=1),
        play.say(ReplaceKeys, birch, (3,), holder=alice, keys=public(12), threshold=1),
        play.pays(alice, bob, 100, 4, 5),
    )
    for after_ms in (60_000, 0, 25 * HOUR_MS, 0):
        play.wait(after_ms)
        play.block(play.pays(alice, bob, 60, 4, 5))
        play.block()


def members(play: Play) -> None:
    """Members change and spares are put in, with every reason why not."""
    joins = {"joining": (member(4, BIRCH),), "checkpoint_keys": (checkpoint_key(4),)}
    play.block(
        play.changes_members(3, bank=BIRCH, leaving=(NodeId(1),)),
        play.changes_members(1, leaving=(NodeId(9),)),
        play.changes_members(1, spares=(SpareEntry(NodeId(101), ALDER),)),
        play.changes_members(1, spares=(SpareEntry(NodeId(105), ParticipantId(77)),)),
        play.changes_members(1, joining=(member(4, BIRCH, 0x10),)),
        play.changes_members(1, joining=(replace(member(4, BIRCH), vote_key=bytes(32)),)),
        play.changes_members(1, leaving=(NodeId(1),)),
        play.changes_members(1, joining=joins["joining"]),
        play.activates(ALDER, (2, 9), 8, 101),
        play.activates(BIRCH, (3,), 1, 101),
        play.activates(ALDER, (2, 9), 1, 102),
    )
    some = tuple(SpareEntry(NodeId(200 + at), BIRCH) for at in range(20))
    play.block(play.changes_members(1, spares=some), play.changes_members(1, **joins))
    play.block(play.changes_members(1, **joins))
    play.block(play.activates(ALDER, (2, 9), 1, 101))
    play.block(play.changes_members(1, leaving=(NodeId(0),)))
    play.block(
        play.changes_members(1, joining=(member(0, BIRCH),)), play.issues(play.root(ALDER), 5)
    )


def changes(play: Play) -> None:
    """Limits, tiers, assets and roles change, with every reason why not; a successor takes over."""
    alder, birch, governor = map(play.root, (ALDER, BIRCH, GOVERNOR))
    nobody, bob = AccountId(b"\xee" * 20), account_id(play.ledger.chain, BIRCH, 1)

    def limit(minor: int, rule: int = 1, asset: str = "EUR", at: int = 0) -> NewLimit:
        now = latest(limits_in(play.ledger.records[RULES_KEY])).get((rule, asset, 1))
        return NewLimit(rule, asset, 1, minor, at, replaced(now))

    pounds = {"assets": (NewAsset("GBP", BIRCH, 9_000),), "limits": (limit(50, 1, "GBP"), limit(70, 4, "GBP"))}  # fmt: skip
    play.block(
        play.changes(1, limits=(limit(600), limit(2_000, at=play.ledger.height + 3, rule=4))),
        play.changes(1, limits=(limit(700),)),
        play.changes(3, bank=BIRCH, limits=(limit(700),)),
        play.changes(1, limits=(limit(1, rule=5),)),
        play.changes(1, limits=(limit(1, asset="USD"),)),
        play.changes(1, **pounds),
        play.changes(1, **pounds),
        play.changes(1, **(pounds | {"assets": (NewAsset("CHF", ALDER, 9),)})),
        play.changes(1, assets=(NewAsset("CHF", ParticipantId(77), 9),)),
        play.changes(1, tiers=(NewTier(bob, 3, ZERO),)),
        play.changes(1, tiers=(NewTier(nobody, 3, ZERO),)),
        play.changes(1, roles=(NewRole("compliance", nobody, 0, ZERO),)),
        play.changes(1, roles=(NewRole("treasurer", alder, 0, ZERO),)),
        play.changes(1, roles=(NewRole("compliance", alder, 0, ZERO), NewRole("successor", birch, 24 * HOUR_MS, ZERO))),
    )  # fmt: skip
    play.block(
        play.changes(1, limits=(limit(800),)),
        play.changes(2, 9, bank=ALDER, limits=(limit(800),)),
        play.changes(3, bank=BIRCH, roles=(NewRole("governor", birch, 0, ZERO),)),
        play.issues(alder, 60, 3, asset="GBP"),
    )
    play.wait(25 * HOUR_MS)
    play.block(
        play.changes(3, bank=BIRCH, roles=(NewRole("governor", birch, 0, ZERO),)),
        play.changes_members(1, leaving=(NodeId(4),)),
        play.changes(1),
        play.changes(3, bank=BIRCH),
    )
    play.block(play.pays(governor, birch, 1, 1))


def waiting(play: Play) -> None:
    """Payments wait for people, who let them go, deny them, take them back or let them lapse; services speak. With every reason why not."""
    birch, governor = play.root(BIRCH), play.root(GOVERNOR)
    record = PARTICIPANT.decode(play.ledger.records[participant_key(BIRCH)])
    dora, officer, other, poor = (
        account_id(play.ledger.chain, BIRCH, record.next_serial + at) for at in range(4)
    )
    play.block(*(play.opens(BIRCH, (3,), (key,)) for key in (30, 31, 32, 33)))

    def asks(amount: int, payer: bytes = dora, *secrets: int, **own: Any) -> bytes:
        fields = {"creditor": governor, "asset": "EUR", "amount_minor": amount}
        fields |= {"priority": 0, "request": bytes(32), "valid_until_ms": play.time_ms + 300_000}
        return play.say(Payment, payer, secrets or (30,), **(fields | own))

    def decides(raw: bytes, verdict: Ruling, account: bytes, *secrets: int, **other: Any) -> bytes:
        body = play.ledger.body(raw)
        shown = money_of(cast("Payment", body.transaction)) | other
        return play.say(Decide, account, secrets, payment=body.digest, verdict=verdict, **shown)

    def appoints(*names: bytes, above: int | None = None, replaces: bytes = ZERO, **own: Any) -> bytes:  # fmt: skip
        two = () if above is None else (TwoAbove("EUR", above),)
        fields = {"deciders": tuple(sorted(names)), "two_above": two, "replaces": replaces}
        return play.say(Appoint, own.pop("by", birch), own.pop("keys", (3,)), **(fields | own))

    refused = asks(900)
    play.block(play.issues(dora, 20_000), refused, asks(900, poor, 33))
    play.block(
        play.changes(2, 9, bank=ALDER, limits=(NewLimit(2, "EUR", 1, 5_000, 0, ZERO),)),
        play.changes(3, bank=BIRCH, roles=(NewRole("score", officer, 0, ZERO),)),
    )
    held = [asks(amount) for amount in (801, 802, 803, 804, 805, 4_000, 4_001, 4_002)]
    play.block(asks(5), *held, asks(5_001), asks(900, poor, 33), asks(801, birch, 3))
    let_go, denied, taken_back, lapses, rekeyed, large, larger, never = held
    play.block(
        decides(let_go, Ruling.LET_GO, officer, 31),
        decides(let_go, Ruling.LET_GO, governor, 1),
        decides(let_go, Ruling.CANCEL, birch, 3),
        decides(let_go, Ruling.CANCEL, officer, 31),
        decides(let_go, Ruling.LET_GO, birch, 3, amount_minor=8),
        decides(let_go, Ruling.DENY, birch, 3, creditor=birch),
        decides(taken_back, Ruling.CANCEL, dora, 30, asset="USD"),
        decides(let_go, Ruling.LET_GO, birch, 3),
        decides(let_go, Ruling.DENY, birch, 3),
        decides(denied, Ruling.DENY, birch, 3),
        decides(taken_back, Ruling.CANCEL, dora, 30),
    )
    play.block(
        appoints(officer, by=officer, keys=(31,)),
        appoints(governor),
        appoints(officer, two_above=(TwoAbove("USD", 1),)),
        appoints(officer, other, dora, above=1_000),
        appoints(officer),
    )
    play.block(
        decides(large, Ruling.LET_GO, dora, 30),
        decides(large, Ruling.LET_GO, officer, 31),
        decides(large, Ruling.LET_GO, officer, 31),
        decides(larger, Ruling.LET_GO, officer, 31),
    )
    play.block(
        decides(large, Ruling.LET_GO, other, 32),
        play.say(ReplaceKeys, birch, (3,), holder=officer, keys=public(34), threshold=1),
        decides(larger, Ruling.LET_GO, other, 32),
        decides(never, Ruling.LET_GO, birch, 3),
    )
    score = {"id": PaymentId(b"\x99" * 32), "subject": Subject.SCORE, "value": 7, "basis": ZERO}
    play.block(
        asks(850, valid_until_ms=play.time_ms + 70_000),
        play.say(ReplaceKeys, birch, (3,), holder=dora, keys=public(35), threshold=1),
        decides(rekeyed, Ruling.LET_GO, birch, 3),
        play.say(Attest, officer, (34,), **score),
        play.say(Attest, other, (32,), **score),
        play.say(Attest, officer, (34,), **(score | {"subject": 99, "id": PaymentId(ZERO)})),
        play.say(ReplaceKeys, birch, (3,), holder=other, keys=public(32, 36), threshold=2),
        decides(larger, Ruling.LET_GO, birch, 3),
    )
    play.wait(290_000)
    play.block(decides(lapses, Ruling.LET_GO, birch, 3))
    play.wait(20_000)
    play.block(decides(never, Ruling.CANCEL, dora, 35))
    play.wait(60_000)
    for _ in range(30):  # windows of the hours before are closed first
        play.block()
    play.block(play.pays(dora, birch, 1, 35))


def lapsing(play: Play) -> None:
    """More payments lapse at one time than one block ends; those that were taken back do not count."""
    record = PARTICIPANT.decode(play.ledger.records[participant_key(BIRCH)])
    eve = account_id(play.ledger.chain, BIRCH, record.next_serial)
    play.block(play.opens(BIRCH, (3,), (40,)))
    play.block(play.issues(eve, 20_000))
    fields = {"creditor": play.root(GOVERNOR), "asset": "EUR", "amount_minor": 801, "priority": 0, "request": ZERO}  # fmt: skip
    fields["valid_until_ms"] = play.time_ms + 60_000
    held = [play.say(Payment, eve, (40,), **fields) for _ in range(20)]
    held.append(
        play.say(Payment, eve, (40,), **(fields | {"valid_until_ms": play.time_ms + 600_000}))
    )
    play.block(*held)

    def cancels(raw: bytes) -> bytes:
        body = play.ledger.body(raw)
        shown = money_of(cast("Payment", body.transaction))
        return play.say(Decide, eve, (40,), payment=body.digest, verdict=Ruling.CANCEL, **shown)

    play.block(*map(cancels, held[:2]))
    play.wait(180_000)
    play.block()
    play.block(cancels(held[-1]))
    for _ in range(3):
        play.block()


def scoring(play: Play) -> None:
    """Each form of rule R28 meets low, high and missing scores, and statements that do not count."""
    record = PARTICIPANT.decode(play.ledger.records[participant_key(BIRCH)])
    fay, service = (account_id(play.ledger.chain, BIRCH, record.next_serial + at) for at in (0, 1))
    play.block(play.opens(BIRCH, (3,), (41,)), play.opens(BIRCH, (3,), (42,)))
    role = NewRole(
        "score", service, 0, replaced(ROLE.decode(play.ledger.records[role_key("score")]))
    )
    play.block(play.issues(fay, 20_000), play.changes(3, bank=BIRCH, roles=(role,)))

    def rules(rule: int, limit: int) -> None:
        before = latest(limits_in(play.ledger.records[RULES_KEY])).get((rule, "EUR", 1))
        new = NewLimit(rule, "EUR", 1, limit, 0, replaced(before))
        play.block(play.changes(2, 9, bank=ALDER, limits=(new,)))

    def asks(amount: int = 6) -> bytes:
        fields = {"creditor": play.root(GOVERNOR), "asset": "EUR", "amount_minor": amount}
        return play.say(Payment, fay, (41,), **fields, priority=0, request=ZERO)

    def scored(raw: bytes, value: int, **own: Any) -> tuple[bytes, bytes]:
        said = {"id": play.ledger.body(raw).digest, "subject": Subject.SCORE, "value": value}
        return play.say(Attest, service, (42,), **said, basis=ZERO, **own), raw

    for limit in (7_000, 501_007_000, 200_107_000, SCORES_OFF, 501_107_000):
        rules(28, limit)
        play.block(*scored(asks(), 6_999), *scored(asks(), 7_000), asks())
    for limit in (10_002, 207_000, 2_007_000, 510_007_000):
        rules(28, limit)
    statement, too_old = scored(asks(), 0, valid_until_ms=play.time_ms + 1_000)
    play.block(
        statement, *scored(asks(), 10_001), *reversed(scored(asks(), 0)), *scored(asks(801), 0)
    )
    play.block(too_old, *scored(play.pays(fay, play.root(BIRCH), 9, 41), 10_000), play.pays(fay, play.root(BIRCH), 9, 41))  # fmt: skip
    rules(2, 6)
    play.block(*scored(asks(6), 7_000), *scored(asks(7), 7_000), asks(7), *scored(asks(801), 7_000))
    play.wait(120_000)
    for _ in range(2):
        play.block()


PLAYS = {
    1: (payments, members),
    2: (payments, members, changes),
    3: (payments, members, changes, waiting, lapsing, scoring),
}
"""Level → what its golden history plays."""


def played(level: int) -> Play:
    """Play the golden history of a level."""
    play = Play(level)
    for part in PLAYS[level]:
        part(play)
    return play


if __name__ == "__main__":
    encoded = msgspec.json.encode(played(int(sys.argv[1])).history)
    sys.stdout.buffer.write(msgspec.json.format(encoded, indent=1) + b"\n")
