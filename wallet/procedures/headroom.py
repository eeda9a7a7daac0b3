"""Combines an account's balance with the usage of its limit rows."""

from dataclasses import replace

from tallystick.wallet.client import Wallet
from tallystick.wallet.reads.controls import read_usage
from tallystick.wallet.reads.node_reader import Balance


async def fetch_balance_within_limits(wallet: Wallet, confirmed: bool) -> Balance:
    """Return the balance, with its headroom lowered to what the visible limit rows allow."""
    account_balance = await wallet.balance(confirmed=confirmed)
    usage = await read_usage(wallet.reader, wallet.terms, account_balance.account)
    headroom = {}
    for code, headroom_minor in account_balance.headroom_minor.items():
        limit_minor = usage.headroom_minor(code, wallet.terms)
        headroom[code] = headroom_minor if limit_minor is None else min(headroom_minor, limit_minor)
    return replace(account_balance, headroom_minor=headroom)
