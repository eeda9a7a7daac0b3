"""A bank delegates its root account's daily rights, and revokes them."""

import json
from collections.abc import Iterator
from contextlib import chdir
from pathlib import Path
from typing import NamedTuple

import pytest

from tallystick import LocalSigner, Rejected
from tallystick.common.atomic_files import create_private_file
from tallystick.errors import NotSent
from tallystick.network.wire.ids import AccountId
from tallystick.testing import RunningNetwork
from tests.e2e.commands import run_command_line
from tests.networks import run_network
from tests.verifier.npm_package import CALLS_SCRIPT, app, run_command

__all__ = ["app"]  # pytest fixture


class Delegate(NamedTuple):
    account: AccountId
    signer: LocalSigner


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """A network at the latest level with books, in whose directory the commands run."""
    folder = tmp_path_factory.mktemp("delegation") / "network"
    with run_network(folder) as running, chdir(running.folder):
        running.start_books()
        running.fund(running.account("bank-a"), "100.00")
        yield running


def assign_role(network: RunningNetwork, bank: str, role: str, holder: AccountId | None) -> str:
    """Apply a change file as the root account, and return the command's output."""
    holder_text = "none" if holder is None else holder.hex()
    Path("role.toml").write_text(f'[[bank_role]]\nrole = "{role}"\nholder = "{holder_text}"\n')
    output = run_command_line(f"change role.toml --as {bank} --yes").output
    network.fund(network.account(bank), "0.01")  # returns once every node has the change
    return output


def delegate_role(network: RunningNetwork, bank: str, role: str) -> Delegate:
    signer = LocalSigner.generate()
    account = network.open_account(bank, signer, tier=2)
    assert role.replace("-", " ") in assign_role(network, bank, role, account).replace("-", " ")
    return Delegate(account, signer)


def get_reason(outcome: object) -> str:
    assert isinstance(outcome, Rejected)
    return outcome.reason.code


def test_delegate_can_open_accounts_until_revoked(network: RunningNetwork) -> None:
    opener, key = delegate_role(network, "bank-b", "account-opener"), LocalSigner.generate().key
    with network.blocking_wallet("bank-b", *opener) as wallet:
        customer = wallet.open_account([key], tier=1).opened
        network.fund(customer, "5.00")
        assert wallet.balance(customer).participant == wallet.balance().participant
        assert len(wallet.history(customer, receipts=True)) == 1
        assert get_reason(wallet.replace_keys([key], holder=customer)) == "NOT_PERMITTED"
        assign_role(network, "bank-b", "account-opener", None)
        assert get_reason(wallet.open_account([key])) == "NOT_PERMITTED"


def test_delegate_can_issue_and_redeem_until_revoked(network: RunningNetwork) -> None:
    issuer = delegate_role(network, "central-bank", "issuer")
    with network.blocking_wallet("central-bank", *issuer) as wallet:
        assert wallet.issue(network.account("bank-c"), "7.00", "USD")
        assert wallet.issue(issuer.account, "9.00", "USD")
        assert wallet.redeem("4.00", "USD")
        balances = [entry.balance for entry in wallet.history(receipts=True)]
        assert balances[0] == wallet.balance().available["USD"] == 5
        assign_role(network, "central-bank", "issuer", None)
        assert get_reason(wallet.issue(issuer.account, "1.00", "USD")) == "NOT_ISSUER"


def test_payers_accept_credential_signer_until_revoked(network: RunningNetwork, app: Path) -> None:
    delegate, shop_key = (
        delegate_role(network, "bank-b", "credential-signer"),
        LocalSigner.generate(),
    )
    shop = network.open_account("bank-b", shop_key)
    keystore = delegate.signer.to_keystore("correct horse battery", fast=True)
    create_private_file(Path("signer.json"), json.dumps(keystore).encode())
    create_private_file(Path("signer.password"), b"correct horse battery")
    sign_command = (
        f"account badge {shop.hex()} Shop --as bank-b --account {delegate.account.hex()} "
        "--keystore signer.json --password-file signer.password --json"
    )
    credential = json.loads(run_command_line(sign_command).stdout)["badge"]
    with network.blocking_wallet("bank-b", shop, shop_key) as wallet:
        first, second, third = (
            str(wallet.request("1.00", "USD", f"order-{number}", badge=credential))
            for number in range(3)
        )
    (app / "calls.js").write_text(CALLS_SCRIPT)
    (app / "tallystick-demo").symlink_to(network.folder)

    def pay_with_javascript(request: str) -> dict[str, str]:
        calls = json.dumps([("payRequest", request)])
        return json.loads(run_command("node", "calls.js", "bank-a", calls, folder=app))[0]

    with network.blocking_wallet("bank-a") as payer:
        with pytest.raises(NotSent, match="Verify the request online"):
            payer.read_request(first)
        assert payer.pay_request(first)
    assert pay_with_javascript(second)["status"] == "SETTLED"

    assign_role(network, "bank-b", "credential-signer", None)
    with network.blocking_wallet("bank-a") as payer, pytest.raises(NotSent, match="current keys"):
        payer.pay_request(third)
    assert pay_with_javascript(third)["code"] == "BAD_SIGNATURE"
    assert (
        "does not belong to the bank's credential signer"
        in run_command_line(sign_command, (2,)).output
    )


async def test_only_settlement_account_can_represent_a_bank(network: RunningNetwork) -> None:
    account = network.open_account("bank-c", LocalSigner.generate())
    entries = [{"name": "Bank C", "account": account.hex(), "bic": "BANKITMM"}]
    async with network.wallet("bank-a") as payer, network.wallet("bank-c") as bank:
        assert "root account or settlement account" in str(await payer.books.payees.add(entries))
        assert await bank.assign_bank_role("settlement-account", account)
        network.fund(account, "0.01")
        assert (await payer.books.payees.add(entries)).added == 1
