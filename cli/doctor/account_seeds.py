"""Checks the root accounts that a token may read: their seeds, and their banks' standing."""

import asyncio
from pathlib import Path
from typing import Final

from tallystick.cli.doctor.findings import Finding, ok_finding, unchecked_finding, warning_finding
from tallystick.cli.doctor.key_recovery import diagnose_bank_status
from tallystick.network.wire.bank_directory import Bank
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.upgrade_readiness import REPLACE_SEED_COMMAND, SEEDS_LEVEL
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
    level = (await wallet.level()).level
    findings, refusal = [], ""
    for bank in await wallet.learn_banks():
        try:
            is_public = await wallet.has_public_seed(wallet.terms.root_account(bank.id))
        except Denied as error:
            refusal = error.message
        else:
            findings.append(_build_seed_finding(bank, is_public, level))
            if level >= SEEDS_LEVEL:
                findings += diagnose_bank_status(await wallet.bank_standing(bank.id))
    return findings or [unchecked_finding(_SUBJECT, refusal, "use a bank's token with read:own")]


def _build_seed_finding(bank: Bank, is_public: bool, level: int) -> Finding:
    subject = f"{_SUBJECT} of {bank.name}"
    if not is_public:
        return ok_finding(subject, "replaced")
    remedy = REPLACE_SEED_COMMAND.format(bank=bank.name)
    if level < SEEDS_LEVEL:
        remedy = f"after the network's upgrade to protocol level {SEEDS_LEVEL}: {remedy}"
    source = "the genesis file" if bank.is_founder else "its admission"
    problem = f"is in {source}, so other banks can work out its balances and daily totals"
    return warning_finding(subject, problem, remedy)
