"""web3.py with Tallystick's provider, which verifies what it returns."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from importlib.util import find_spec
from typing import Any, Final

from benches.interfaces import cases
from benches.interfaces.site import HISTORY_ASSET, PAID_ASSET, Site, load_signer

WEB3: Final = cases.Interface(
    "web3", lambda: None if find_spec("web3") else "the web3 extra is not installed"
)


@WEB3.add(cases.PAY)
def pay(site: Site, size: int) -> int:
    with _connect(site, PAID_ASSET) as token, site.stopwatch:
        transfer = token.functions.transfer(token.w3.to_checksum_address(site.payee), 1)
        wait = token.w3.eth.wait_for_transaction_receipt
        return sum(wait(transfer.transact())["status"] for _ in range(size))


@WEB3.add(cases.BALANCE)
def read_balance(site: Site, size: int) -> int:
    with _connect(site, PAID_ASSET) as token, site.stopwatch:
        balance = token.functions.balanceOf(token.w3.to_checksum_address(site.payer))
        return sum(balance.call() > 0 for _ in range(size))


@WEB3.add(cases.EVENTS)
def read_logs(site: Site, size: int) -> int:
    site.fill_history(size)
    with _connect(site, HISTORY_ASSET) as token, site.stopwatch:
        return len(token.events.Transfer().get_logs(from_block=0))


@contextmanager
def _connect(site: Site, asset: str) -> Iterator[Any]:
    """Yield the ERC-20 contract of an asset, with Alice as the sender."""
    from web3 import Web3

    from tallystick.web3 import ERC20, Provider

    signer, token = load_signer(site.bank, "alice"), site.bank.locate_token("alice").read_text()
    with closing(Provider(site.folder, signer, token=token)) as provider:
        address = Web3.to_checksum_address(provider.assets[asset])
        contract = Web3(provider).eth.contract(address, abi=ERC20)
        contract.functions.decimals().call()
        yield contract
