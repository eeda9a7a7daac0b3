"""The freeze authority enforces an order through the SDK and the CLI on a running network."""

import json
import time
from collections.abc import Iterator

import pytest

from tallystick import LocalSigner, RestrictionFlag
from tallystick.cli.bootstrap import tokens
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.core.tx_builder import Terms
from tests.e2e.test_controls import customer, reason_of
from tests.e2e.test_declined_payments import run

pytestmark = pytest.mark.slow

ORDER = b"o" * 32


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("authority") / "net", members=1) as network:
        network.raise_to_latest_level()
        network.start_books()
        yield network


def test_authority_recalls_reserved_funds_and_seizes_them(net: RunningNetwork) -> None:
    shop, signs = net.account("bank-b"), ("--as", "central-bank", "--network", net.folder)
    with (
        customer(net) as holder,
        customer(net, "central-bank") as desk,
        net.blocking_wallet("bank-a") as bank,
        net.blocking_wallet("central-bank") as authority,
    ):
        assert authority.change({"role": [{"role": "freeze-authority", "holder": "central-bank"}]})
        assert authority.appoint([desk.account], {})
        authorized = holder.authorize(shop, "300.00", "USD")
        assert bank.restrict(holder.account, RestrictionFlag.REVIEW)
        held = holder.pay(shop, "200.00", "USD", may_wait=True, wait="ordered")
        assert reason_of(authority.recall(held)) is RejectReason.NOT_PENDING
        assert authority.restrict(holder.account, RestrictionFlag.NO_DEBITS, order=ORDER)

        token, scopes = net.folder / "authority.jwt", frozenset({Scope.SUBMIT, Scope.READ_ALL})
        issuer, expires_s = tokens.load_issuer(net.folder / "tokens"), int(time.time()) + 3_600
        participant = authority.balance().participant
        token.write_text(
            tokens.issue(
                issuer,
                Terms.of(net.file.genesis).chain,
                "authority",
                scopes,
                participant,
                expires_s,
            )
        )
        signs += "--token-file", token
        listed = json.loads(run("controls", "reserved", holder.account.hex(), "--json", *signs))
        assert [(entry["digest"], entry["amounts"]) for entry in listed["reserved"]] == [
            (authorized.reference.digest.hex(), {"USD": "300.00"}),
            (held.reference.digest.hex(), {"USD": "200.00"}),
        ]
        assert "300.00 USD" in run("controls", "reserved", holder.account.hex(), *signs)
        for entry in listed["reserved"]:
            run("controls", "recall", holder.account.hex(), entry["digest"], *signs)
        assert bank.reserved_payments(holder.account) == []
        assert reason_of(holder.wait_for_outcome(held)) is RejectReason.DENIED

        seizure = authority.plan_seizure(
            holder.account, shop, "5000.00", "USD", order=ORDER, cosigner=desk.account
        )
        assert desk.endorse(seizure)
        assert authority.seize(seizure)
        assert holder.balance().amounts["USD"] == 0


def test_two_keys_of_a_reviewer_need_a_cosigner_until_confirmed_as_authority(
    net: RunningNetwork,
) -> None:
    keys = [LocalSigner.generate() for _ in range(2)]
    with customer(net) as desk, net.blocking_wallet("central-bank") as governor:
        assert desk.replace_keys([signer.key for signer in keys], threshold=2)
        other = net.account("bank-b")
        by_bank = desk.plan_seizure(other, desk.account, "1.00", "USD")
        by_order = desk.plan_seizure(other, desk.account, "1.00", "USD", order=ORDER)
        with net.blocking_wallet("bank-a") as bank:
            assert [bank.needs_cosigner(plan) for plan in (by_bank, by_order)] == [True, True]
            assert governor.change(
                {"role": [{"role": "freeze-authority", "holder": desk.account.hex()}]}
            )
            assert [bank.needs_cosigner(plan) for plan in (by_bank, by_order)] == [True, False]


def test_rules_that_share_a_number_have_distinct_labels(net: RunningNetwork) -> None:
    rule = {
        "asset": "USD",
        "tier": 3,
        "measure": "amount sent",
        "scope": "customer",
        "action": "report",
        "threshold": "1.00",
    }
    with net.blocking_wallet("central-bank") as governor:
        assert governor.change({"rule": [rule | {"per": period} for period in ("day", "month")]})
    net.fund(net.account("bank-a"), "2.00")
    output = run(
        "pay", net.account("bank-b").hex(), "2.00", "USD", "--as", "bank-a", "--network", net.folder
    )
    assert [line.split()[0] for line in output.splitlines() if line.startswith("R151")] == [
        "R151/24h",
        "R151/31d",
    ]
