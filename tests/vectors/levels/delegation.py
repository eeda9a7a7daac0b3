"""The scenes of delegated roles and signing limits in level 7's golden history.

Each one also asserts its outcomes.
"""

from typing import Any

from msgspec.structs import replace

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.network.proofs.signing_limits import decode_limit_usages, signing_limits_key
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Issue,
    OpenAccount,
    Redeem,
    ReplaceKeys,
    Ruling,
    SetSigningLimits,
    SigningLimit,
)
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tests.ledger_actions import T, limit_row
from tests.vectors.levels.controls import HELD, NOBODY
from tests.vectors.levels.history_builder import HOUR_MS, HistoryBuilder, public_keys
from tests.vectors.levels.instructions import AUTHORIZED, CAPTURE, COMMITTED, VOID
from tests.vectors.levels.queues import LARGE, UNFUNDED, QueueScenario
from tests.vectors.levels.scenario import DAY_MS

NEEDS_TWO = "WRONG_KEYS"
FROZEN = RestrictionFlag.NO_DEBITS


def signed_alone(transaction: T, signer: int = 0) -> T:
    """Return a transaction with only one of its signatures."""
    return replace(transaction, witnesses=transaction.witnesses[signer : signer + 1])


class CustodyScenario(QueueScenario):
    """Adds multi-signature accounts and the transactions of delegates."""

    def share(self, holder: bytes, *secrets: int, by: bytes = b"") -> ReplaceKeys:
        """Return a replacement of an account's keys, after which two must sign."""
        return self.sign(
            ReplaceKeys, by or holder, holder=holder, keys=public_keys(*secrets), threshold=2
        )

    def allow(self, account: bytes, **amounts: tuple[int, int]) -> SetSigningLimits:
        """Return a change of signing limits: the amounts per payment and per day, by asset."""
        limits = tuple(SigningLimit(asset, *pair) for asset, pair in sorted(amounts.items()))
        return self.sign(SetSigningLimits, account, limits=limits)

    def used_minor(self, account: bytes, asset: str = "EUR") -> int:
        usages = decode_limit_usages(self.record(signing_limits_key(account)))
        return usages[asset].used_minor(self.builder.time_ms)

    def open_by(self, sender: bytes) -> OpenAccount:
        fields: dict[str, Any] = {"keys": public_keys(70), "seed": b"\x70" * 16}
        return self.sign(OpenAccount, sender, threshold=1, tier=2, **fields)

    def issue_by(self, sender: bytes, payee: bytes, asset: str = "JPY") -> Issue:
        return self.sign(Issue, sender, creditor=payee, asset=asset, amount_minor=50)

    def redeem_by(self, sender: bytes, amount: int = 5) -> Redeem:
        return self.sign(Redeem, sender, asset="JPY", amount_minor=amount)


def delegate_each_right(builder: HistoryBuilder) -> None:
    """Cover that each role has its one right, and that the root account can revoke it."""
    s = CustodyScenario(builder)
    opener, issuer, signer = s.open(s.birch, s.birch, s.birch, first_key=71)
    holders = {"account-opener": opener, "issuer": issuer, "credential-signer": signer}
    s.expect(
        (s.open_by(opener), "NOT_PERMITTED"),
        *(s.assign_bank_role(s.birch, role, holder) for role, holder in holders.items()),
        (s.assign_bank_role(s.alder, "issuer", issuer), "UNKNOWN_HOLDER"),
        s.assign_bank_role(s.alder, "issuer", s.savings),
        (s.issue_by(s.savings, s.savings), "NOT_ISSUER"),
        (s.issue_by(issuer, issuer, "EUR"), "NOT_ISSUER"),
        s.issue_by(issuer, issuer),
        s.redeem_by(issuer),
        s.open_by(opener),
    )
    customer = s.outcomes[-1][1].opened
    assert (
        builder.ledger.accounts[customer].participant == builder.ledger.accounts[opener].participant
    )
    assert s.balance(issuer, "JPY") == 45
    for delegate in holders.values():
        s.expect(
            (s.rekey(customer, by=delegate), "NOT_PERMITTED"),
            (s.replace_seed(customer, by=delegate), "NOT_PERMITTED"),
            (s.assign_bank_role(delegate, "issuer", delegate), "NOT_PERMITTED"),
            (s.restrict(delegate, customer, FROZEN), "NOT_PERMITTED"),
            (s.link(delegate, 0x70, customer), "NOT_PERMITTED"),
            (s.calendar(delegate, asset="JPY"), "NOT_PERMITTED"),
            (s.endorse(delegate, s.transfer(s.bob, s.carol, 1)), "NOT_APPROVED"),
            (s.open_by(delegate), "SETTLED" if delegate == opener else "NOT_PERMITTED"),
            (s.issue_by(delegate, s.bob), "SETTLED" if delegate == issuer else "NOT_ISSUER"),
            (s.redeem_by(delegate), "SETTLED" if delegate == issuer else "NOT_ISSUER"),
        )
    s.expect(
        *(s.assign_bank_role(s.birch, role, NO_ACCOUNT) for role in holders),
        s.assign_bank_role(s.alder, "issuer", NO_ACCOUNT),
        (s.open_by(opener), "NOT_PERMITTED"),
        (s.issue_by(issuer, issuer), "NOT_ISSUER"),
        (s.redeem_by(issuer), "NOT_ISSUER"),
        s.open_by(s.birch),
    )


def freeze_delegated_issuer(builder: HistoryBuilder) -> None:
    """Cover that a freeze of the root account, the delegate or its customer stops a delegate."""
    s = CustodyScenario(builder)
    s.expect(s.assign_bank_role(s.birch, "issuer", s.bob), s.link(s.birch, 0x71, s.bob, s.carol))
    for holder, whole_customer in (s.birch, False), (s.bob, False), (s.carol, True):
        target: dict[str, Any] = {"order": 7, "whole_customer": whole_customer}
        s.expect(
            s.restrict(s.authority, holder, FROZEN, **target),
            (s.issue_by(s.bob, s.alice), "DECLINED"),
            (s.redeem_by(s.bob), "DECLINED"),
            s.restrict(s.authority, holder, lift=FROZEN, **target),
            s.issue_by(s.bob, s.alice),
            s.redeem_by(s.bob),
        )
    s.expect(s.assign_bank_role(s.birch, "issuer", NO_ACCOUNT))


def pay_within_signing_limits(builder: HistoryBuilder) -> None:
    """Cover both limits over every kind of debit, and what always needs two keys."""
    s = CustodyScenario(builder)
    s.expect((s.allow(s.bob, EUR=(100, 500)), "NOT_PERMITTED"), s.share(s.bob, 72, 73))
    large = s.transfer(s.bob, s.alice, 101)
    legs = s.leg(s.bob, s.savings, 100), s.leg(s.savings, s.bob, 900)
    s.expect(
        (signed_alone(s.transfer(s.bob, s.alice, 1)), NEEDS_TWO),
        (signed_alone(s.allow(s.bob, EUR=(100, 500))), NEEDS_TWO),
        (s.allow(s.bob, NONE=(1, 1)), "UNKNOWN_ASSET"),
        s.allow(s.bob, EUR=(100, 500)),
        (signed_alone(large), NEEDS_TWO),
        (signed_alone(s.split(s.bob, (s.alice, 60), (s.carol, 41))), NEEDS_TWO),
        (signed_alone(s.split(s.bob, (s.alice, 1), (s.carol, 1, "JPY"))), NEEDS_TWO),
        (signed_alone(s.transfer(s.bob, NOBODY, 100)), "UNKNOWN_CREDITOR"),
        signed_alone(s.transfer(s.bob, s.alice, 100)),
        signed_alone(s.payment(s.bob, s.alice, 100), signer=1),
        signed_alone(s.split(s.bob, (s.alice, 60), (s.carol, 40))),
        (authorization := signed_alone(s.authorize(s.bob, s.alice, 100)), AUTHORIZED),
        (signed_alone(s.commit(s.bob, 0x72, legs, deadline_ms := s.now_ms + DAY_MS)), COMMITTED),
    )
    s.expect(
        large,
        s.commit(s.savings, 0x72, legs, deadline_ms),
        s.resolve(s.alice, authorization, VOID),
        (signed_alone(s.transfer(s.bob, s.alice, 1)), NEEDS_TWO),
        (signed_alone(s.transfer(s.bob, s.alice, 1, id=authorization.id)), "ID_TAKEN"),
        (signed_alone(s.transfer(s.bob, s.bob, 101, payload_root=b"n" * 32)), "SAME_ACCOUNT"),
        (signed_alone(s.rekey(s.bob)), NEEDS_TWO),
        (signed_alone(s.replace_seed(s.bob)), NEEDS_TWO),
        (signed_alone(s.allow(s.bob)), NEEDS_TWO),
        (s.rekey(s.bob, by=s.birch), "NOT_PERMITTED"),
        s.assign_bank_role(s.birch, "issuer", s.bob),
        s.allow(s.bob, EUR=(100, 501), JPY=(50, 50)),
        (signed_alone(s.transfer(s.bob, s.alice, 2)), NEEDS_TWO),
        (signed_alone(s.issue_by(s.bob, s.carol)), NEEDS_TWO),
        signed_alone(s.redeem_by(s.bob, 50)),
        (signed_alone(s.redeem_by(s.bob, 1)), NEEDS_TWO),
    )
    assert s.used_minor(s.bob) == 500
    s.skip_to(s.now_ms + DAY_MS - 2_000)
    s.expect((signed_alone(s.transfer(s.bob, s.alice, 100)), NEEDS_TWO))
    s.skip_to(s.now_ms + HOUR_MS + 2_000)
    s.expect(
        signed_alone(s.transfer(s.bob, s.alice, 100)),
        s.allow(s.bob),
        (signed_alone(s.transfer(s.bob, s.alice, 1)), NEEDS_TWO),
        s.assign_bank_role(s.birch, "issuer", NO_ACCOUNT),
    )
    assert s.record(signing_limits_key(s.bob)) is None


def end_single_signer_payments(builder: HistoryBuilder) -> None:
    """Cover held, authorized and queued payments with one signature, also across new keys."""
    s = CustodyScenario(builder)
    s.expect(s.share(s.alice, 74, 75))
    s.expect(
        s.allow(s.alice, EUR=(2 * LARGE, 9 * LARGE)),
        s.set_limits(s.alder, limit_row("sent_amount", 5, action=HOLD), holder=s.alice),
        (held := signed_alone(s.payment(s.alice, s.bob, 6)), HELD),
        (authorization := signed_alone(s.authorize(s.alice, s.bob, 5)), AUTHORIZED),
    )
    s.expect(
        s.decide(s.reviewer, held, Ruling.LET_GO),
        s.resolve(s.bob, authorization, CAPTURE),
        s.set_limits(s.alder, holder=s.alice),
        (first := signed_alone(s.queue(s.alice, s.bob, LARGE)), UNFUNDED),
        (second := signed_alone(s.queue(s.alice, s.bob, LARGE), signer=1), UNFUNDED),
    )
    assert s.used_minor(s.alice) == 2 * LARGE + 11
    leaver = public_keys(74) == (first.witnesses[0].key,)
    s.expect(s.share(s.alice, 75 if leaver else 74, 76))
    s.expect(s.issue(s.alice, 2 * LARGE))
    s.sweep()
    assert s.final_label(held) == s.final_label(authorization) == "SETTLED"
    assert s.final_labels(first, second) == ["REVOKED", "SETTLED"]
    s.expect(s.rekey(s.alice))
    assert s.record(signing_limits_key(s.alice)) is None


SCENARIOS = (
    delegate_each_right,
    freeze_delegated_issuer,
    pay_within_signing_limits,
    end_single_signer_payments,
)
