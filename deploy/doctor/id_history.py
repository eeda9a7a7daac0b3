"""Checks that enough validators remember a bank's payment ids to detect any repeated payment."""

import asyncio
from pathlib import Path
from typing import Final

from tallystick.common.errors import OperationalError
from tallystick.deploy.credentials.token_files import load_token_file
from tallystick.deploy.doctor.findings import (
    Finding,
    ok_finding,
    unchecked_finding,
    warning_finding,
)
from tallystick.network.wire.ids import ParticipantId
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import WalletError
from tallystick.wallet.transport.books_shards import parse_token_bank

_SUBJECT: Final = "used ids"
_REMEDY: Final = (
    'ask the operators to start their validators, and to search their logs for "id history"'
)


def diagnose_id_history(network: Path, token_file: Path) -> Finding:
    """Look up an id as a payment does, and report how many validators have complete ids."""

    async def connect_and_check() -> Finding:
        async with Wallet.connect(network, token=load_token_file(token_file)) as wallet:
            return await _check_id_history(wallet)

    try:
        return asyncio.run(connect_and_check())
    except (WalletError, OperationalError) as error:
        return unchecked_finding(_SUBJECT, str(error))


async def _check_id_history(wallet: Wallet) -> Finding:
    bank = parse_token_bank(await wallet.endpoints.credentials.get_bearer_token())
    participant = next(iter(wallet.banks)).id if bank is None else ParticipantId(bank)
    account = wallet.terms.root_account(participant)
    lookup = await wallet.used_ids.query_validators(account, [bytes(32)])
    if not lookup.has_response:
        return unchecked_finding(_SUBJECT, lookup.last_failure)
    tally, needed = lookup.tally, wallet.checker.members.faults + 1
    count = max(len(tally.complete_signers), lookup.unused_count)
    message = f"{count} of the {needed} required validators confirmed that their ids are complete"
    if count >= needed:
        return ok_finding(_SUBJECT, message)
    for signer, statement in sorted(tally.statements.items()):
        if not statement.is_complete:
            message += f"; validator {signer} has them only from block {statement.from_height:,}"
    if lookup.is_complete:
        consequence = "detecting an old duplicate relies on the validators in network.json alone"
    elif wallet.books.known:
        consequence = "detecting an old duplicate relies on the books service"
    else:
        consequence = "a payment in a pruned block can be paid again"
    return warning_finding(_SUBJECT, f"{message}, so {consequence}", _REMEDY)
