"""An application that `test_level_6_sdk` runs on the last release whose newest level is 6.

It may use only that release's API. It reads its task as JSON from standard input, and prints what
it has seen as JSON.
"""

import asyncio
import json
import sys
from typing import Any

from tallystick import LocalSigner, Wallet, receipt_from_bytes, verify_receipt
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.json_format import receipt_to_bytes


def describe_outcome(wallet: Wallet, outcome: Any) -> list[Any]:
    """Return an outcome's type, its reason number, and whether its receipt verifies as a file."""
    receipt = receipt_from_bytes(receipt_to_bytes(outcome.receipt))
    is_valid = verify_receipt(receipt, wallet.network.genesis).ok
    return [type(outcome).__name__, receipt.outcome.reason, is_valid]


async def read_incoming(wallet: Wallet, account: str, receipts: bool, last: str) -> list[str]:
    """Return the amounts that the account's stream yields, up to the payment of amount `last`."""
    amounts = []
    async with wallet.incoming(account, after="0", receipts=receipts) as payments:
        async for payment in payments:
            amounts.append(str(payment.amount))
            if amounts[-1] == last:
                break
    return amounts


async def read_account(wallet: Wallet, account: str, task: dict[str, Any]) -> dict[str, Any]:
    """Read an account in every way that the SDK offers."""
    last = task["last_amount"]
    incoming = [await read_incoming(wallet, account, receipts, last) for receipts in (True, False)]
    plain = await wallet.history(account, limit=200)
    proven = await wallet.history(account, limit=200, receipts=True)
    assert [entry.place for entry in plain] == [entry.place for entry in proven]
    assert all(map(str, proven))
    await wallet.controls(account)
    await wallet.limits(account)
    statement = await wallet.statement(str(plain[0].time.year), account, asset="USD")
    return {
        "incoming": incoming,
        "history": [[entry.status, entry.reason, str(entry.moved)] for entry in proven],
        "closing": str(statement.totals[0].closing),
        "balance": str((await wallet.balance(account)).amounts["USD"]),
    }


async def capture_partially(wallet: Wallet, shop: Wallet) -> Any:
    """Authorize and capture a payment, which reads the records of pending instructions."""
    authorization = await wallet.authorize(shop.account, "2.00", "USD")
    await shop.authorizations()
    outcome = await shop.capture(authorization, "1.00")
    await wallet.controls(wallet.account)
    await wallet.limits()
    return outcome


async def main(task: dict[str, Any]) -> dict[str, Any]:
    signer = LocalSigner.from_keystore(task["keystore"], task["password"])
    async with Wallet.connect(task["network"], signer, token=task["token"]) as wallet:
        resolved = [await wallet.resolve(account, id_) for account, id_ in task["transactions"]]
        accounts = {name: await read_account(wallet, name, task) for name in task["accounts"]}
        sent = [
            await wallet.pay_split({task["payee"]: "1.00"}, "USD"),
            await wallet.pay(task["payee"], "1.00", "USD"),
            await wallet.pay(task["accounts"][1], "1.00", "USD"),
        ]
        async with Wallet.connect(
            task["network"], signer, task["accounts"][1], task["token"]
        ) as shop:
            sent.append(await capture_partially(wallet, shop))
        return {
            "newest": NEWEST,
            "level": (await wallet.level()).level,
            "queued": len((await wallet.queue("USD")).payments),
            "resolved": [describe_outcome(wallet, outcome) for outcome in resolved],
            "sent": [describe_outcome(wallet, outcome) for outcome in sent],
            "accounts": accounts,
        }


if __name__ == "__main__":
    json.dump(asyncio.run(main(json.load(sys.stdin))), sys.stdout)
