"""Pays an approved payment file that the ledger rejects for lack of funds."""

from dataclasses import dataclass
from typing import Any

from localnet.production_bank import ProductionBank

BATCH = "may"
INVOICE = "INV-UNFUNDED"
REFERENCE = f"{BATCH}/{INVOICE}"
AMOUNT = 12_345
"""Above the signing limit, so every attempt needs approval."""
FILE_NAME = "unfunded.csv"


@dataclass(frozen=True)
class RejectedFile:
    payer: ProductionBank
    payee: ProductionBank
    height: int
    """The rejection is in this block or an earlier one."""


def pay_file(bank: ProductionBank, *options: str, exit_code: int) -> dict[str, Any]:
    command = "pay", "--file", FILE_NAME, "--batch", BATCH, *options
    return bank.staff["anna"].query(*command, signs=True, exit_code=exit_code)


def pay_unfunded_file(payer: ProductionBank, payee: ProductionBank) -> RejectedFile:
    (payer.folder / FILE_NAME).write_text(
        f"id,creditor,amount,asset\n{INVOICE},{payee.settlement_account},{AMOUNT},EUR\n"
    )
    (line,) = pay_file(payer, exit_code=3)["results"]
    payer.staff["ben"].run("approval", "approve", line["batch"], signs=True, exit_code=(1, 3))
    return RejectedFile(payer, payee, payer.party.fetch_status()["height"])
