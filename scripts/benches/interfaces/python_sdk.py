"""The Python SDK, with wallets that are already connected."""

import asyncio
from typing import Final

from benches.interfaces import cases
from benches.interfaces.site import AMOUNT, HISTORY_ASSET, PAID_ASSET, Site, load_signer
from benches.interfaces.statements import count_csv_entries
from tallystick import Wallet, load_genesis, receipt_from_bytes, verify_receipt

PYTHON: Final = cases.Interface("python")


@PYTHON.add(cases.PAY)
def pay(site: Site, size: int) -> int:
    with site.stopwatch:
        return sum(site.alice.pay(site.payee, AMOUNT, PAID_ASSET).paid for _ in range(size))


@PYTHON.add(cases.PAY_TOGETHER)
def pay_together(site: Site, size: int) -> int:
    signer, token = load_signer(site.bank, "alice"), site.bank.locate_token("alice").read_text()

    async def pay_all() -> int:
        async with Wallet.connect(site.folder, signer, site.payer, token) as wallet:
            payments = (wallet.pay(site.payee, AMOUNT, PAID_ASSET) for _ in range(size))
            return sum(outcome.paid for outcome in await asyncio.gather(*payments))

    with site.stopwatch:
        return asyncio.run(pay_all())


@PYTHON.add(cases.PAY_REQUEST)
def pay_requests(site: Site, size: int) -> int:
    requests = site.create_requests(size)
    with site.stopwatch:
        return sum(site.alice.pay_request(request).paid for request in requests)


@PYTHON.add(cases.BALANCE)
def read_balance(site: Site, size: int) -> int:
    with site.stopwatch:
        return sum(PAID_ASSET in site.alice.balance().amounts for _ in range(size))


@PYTHON.add(cases.VERIFY)
def verify(site: Site, size: int) -> int:
    content, genesis = site.receipt_file.read_bytes(), load_genesis(site.folder / "genesis.json")
    with site.stopwatch:
        return sum(verify_receipt(receipt_from_bytes(content), genesis).ok for _ in range(size))


@PYTHON.add(cases.HISTORY)
def read_history(site: Site, size: int) -> int:
    site.fill_history(size)
    with site.stopwatch:
        return len(site.alice.history(limit=size, asset=HISTORY_ASSET))


@PYTHON.add(cases.PROVEN_HISTORY)
def verify_history(site: Site, size: int) -> int:
    site.fill_history(size)
    with site.stopwatch:
        entries = site.alice.history(limit=size, asset=HISTORY_ASSET, receipts=True)
    return sum(entry.receipt is not None for entry in entries)


@PYTHON.add(cases.STATEMENT)
def save_statement(site: Site, size: int) -> int:
    site.fill_history(size)
    (file := site.folder / "statement.csv").unlink(missing_ok=True)
    with site.stopwatch:
        site.alice.save_statement(file, site.year, asset=HISTORY_ASSET)
    return count_csv_entries(file.read_bytes())
