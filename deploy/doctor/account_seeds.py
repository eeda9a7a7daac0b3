"""Checks the root accounts that a token may read: their seeds, their banks' status, proposals to
replace their keys, and changes of their endorsers.
"""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tallystick.deploy.doctor.findings import (
    Finding,
    error_finding,
    ok_finding,
    unchecked_finding,
    warning_finding,
)
from tallystick.network.wire.bank_directory import Bank
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.bank_changes import BankStanding
from tallystick.wallet.core.display_text import format_timestamp
from tallystick.wallet.core.endorser_description import describe_endorser_change
from tallystick.wallet.core.required_level import REQUIRED_LEVEL, describe_required_upgrade
from tallystick.wallet.core.upgrade_readiness import REPLACE_SEED_COMMAND
from tallystick.wallet.errors import Denied, WalletError
from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.secret_file import read_secret_text

_SUBJECT: Final = "root account seed"


def diagnose_seeds(network: Path, token_file: Path) -> list[Finding]:
    """Return the findings for each bank whose root account the token may read."""

    async def connect_and_check() -> list[Finding]:
        is_client = token_file.suffix == ".toml"
        token = AppToken.load(token_file) if is_client else read_secret_text(token_file).strip()
        async with Wallet.connect(network, token=token) as wallet:
            return await _check_root_account_seeds(wallet)

    try:
        return asyncio.run(connect_and_check())
    except WalletError as error:
        return [unchecked_finding(_SUBJECT, error.message, error.hint)]


async def _check_root_account_seeds(wallet: Wallet) -> list[Finding]:
    findings, refusal = [], ""
    for bank in await wallet.learn_banks():
        try:
            is_public = await wallet.has_public_seed(wallet.terms.root_account(bank.id))
        except Denied as error:
            refusal = error.message
        else:
            findings.append(_build_seed_finding(bank, is_public))
            findings += diagnose_bank_status(await wallet.bank_standing(bank.id))
    if not findings:
        findings.append(unchecked_finding(_SUBJECT, refusal, "use a bank's token with read:own"))
    if (level := (await wallet.level()).level) < REQUIRED_LEVEL:
        problem, _, remedy = describe_required_upgrade(level).partition("; ")
        findings.insert(0, warning_finding("protocol level", problem, remedy))
    return findings


def _build_seed_finding(bank: Bank, is_public: bool) -> Finding:
    subject = f"{_SUBJECT} of {bank.name}"
    if not is_public:
        return ok_finding(subject, "replaced")
    remedy = REPLACE_SEED_COMMAND.format(bank=bank.name)
    source = "the genesis file" if bank.is_founder else "its admission"
    problem = f"is in {source}, so other banks can work out its balances and daily totals"
    return warning_finding(subject, problem, remedy)


def diagnose_bank_status(bank: BankStanding) -> Iterator[Finding]:
    """Yield findings on the bank's root key recovery and endorser, and one if it is not active."""
    show_command = f"tallystick bank show {bank.id}"
    if bank.status != "active":
        message = f"{bank.status} since block {bank.status_height}"
        yield warning_finding(f"status of {bank.name}", message, show_command)
    subject = f"root key recovery of {bank.name}"
    proposal = bank.proposal
    if proposal is None:
        yield ok_finding(subject, "none is pending")
    elif bank.has_objected and not proposal.is_endorsed:
        message = "the governor has proposed new root keys, which the bank's objection blocks"
        yield warning_finding(subject, message, show_command)
    else:
        start = format_timestamp(proposal.not_before_ms)
        if proposal.is_endorsed:
            remedy = (
                "the bank's endorser has overridden any objection; if the bank did not ask for "
                "this, contact the endorser and the governor"
            )
        else:
            remedy = "if the bank did not ask for this, run: tallystick bank recovery object"
        yield error_finding(subject, f"the governor can replace the root keys from {start}", remedy)
    yield _diagnose_endorser(bank)


def _diagnose_endorser(bank: BankStanding) -> Finding:
    subject = f"endorser of {bank.name}"
    if bank.endorser is None:
        advice = "appoint one with `tallystick bank recovery appoint-endorser`"
        return ok_finding(subject, f"none; to recover from stolen root keys, {advice}")
    if change := describe_endorser_change(bank):
        remedy = (
            "if the bank did not make this change, its root keys are stolen: ask the governor to "
            "suspend the bank, which discards the change"
        )
        return warning_finding(subject, change, remedy)
    if bank.has_objected:
        return ok_finding(subject, f"{bank.endorser.hex()}, and the bank has objected in advance")
    advice = "object in advance with `tallystick bank recovery object`"
    return ok_finding(subject, f"{bank.endorser.hex()}; in case you miss a proposal, {advice}")
