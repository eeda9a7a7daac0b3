"""A bank whose reviewers sign their screening decisions."""

import pytest
from msgspec.structs import replace
from sqlalchemy import delete, insert, select

from tallystick import LocalSigner
from tallystick.services.compliance.cases import signed_changes
from tallystick.services.compliance.cases.actions import CaseAction, CaseChange, change_case
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.compliance.cases.queries import load_case_file
from tallystick.services.compliance.screening import signed_log
from tallystick.services.compliance.screening.policy import (
    Settings,
)
from tallystick.services.database.visibility import Viewer, require_officer
from tallystick.services.fraud.screening.entries import ListEntry
from tallystick.services.fraud.screening.log_setup import update_log
from tallystick.services.fraud.screening.screener import Screener
from tests.books.ledgers import ALDER
from tests.books.reviewers import REVIEWERS, sign
from tests.unit.services.fraud.screening.screening_bank import VARNIK

OLGA, OMAR = REVIEWERS.values()
EVE, MALLORY = LocalSigner.generate(), LocalSigner.generate()
OFFICER = require_officer(Viewer("token:olga", participant=ALDER), compliance=True)
SETTINGS = Settings(four_eyes=True, screening_threshold=80, require_payee_name=True)
OTHERS = [ListEntry(name, "organization", name) for name in ("Quarnwick", "Zandovar", "Tolvermere")]


class Desk:
    """A bank with one listed payee, its operator and its reviewers."""

    def __init__(self, bank, parties):
        self.bank, self.parties, self.pin = bank, parties, ""
        self.read, self.write = bank.database.read, bank.database.write_durably

    async def set_up(self, reviewers=(OLGA, OMAR), exempt_lists=(), **changes):
        keys = {signer.key.hex(): signer.key for signer in reviewers}
        arguments = self.bank.vault, ALDER, replace(SETTINGS, **changes), keys, self.pin
        self.pin = await self.write(update_log, *arguments, exempt_lists)
        await self.restart()

    async def restart(self, threshold=80, **options):
        bank, pins = self.bank, {str(ALDER): self.pin}
        bank.screener = Screener(bank.books, bank.vault, threshold, pins=pins, **options)
        await bank.screener.reload_lists()

    async def is_hit(self):
        await self.bank.screener.reload_lists()
        return await self.bank.is_hit(self.parties.own, self.parties.payee)

    async def sweep(self):
        await self.bank.screener.signatures.undo_unsigned_decisions(self.bank.database)

    async def execute(self, *arguments):
        await self.write(lambda connection: connection.execute(*arguments))

    async def save(self, *tables):
        """Return a function that puts these tables' current rows back."""
        rows = await self.read(lambda db: [db.execute(select(t)).mappings().all() for t in tables])

        async def put_back():
            for table, saved in zip(tables, rows, strict=True):
                await self.execute(delete(table))
                await self.execute(insert(table), list(map(dict, saved)))

        return put_back

    async def decide(self, signature="", action=CaseAction.CLEAR_HIT):
        await file_alerts(self.bank.books, 1)
        case = await self.bank.books.run_query(load_case_file, OFFICER, 1)
        change = CaseChange(action, "Checked.", alert=case.alerts[0].id, signature=signature)
        await change_case(self.bank.books, OFFICER, 1, change, 2)

    async def clear(self, *signers):
        with pytest.raises(signed_log.SignatureRequired) as required:
            await self.decide()
        signatures = [sign(signer, required.value.statement) for signer in signers]
        for signature in signatures:
            await self.decide(signature)
        return signatures

    async def approve(self, *signers):
        (change,) = await self.read(signed_changes.list_changes, ALDER)
        for signer in signers or (OLGA, OMAR):
            signature = signer and sign(signer, change.statement)
            await signed_changes.decide_change(self.bank.books, OFFICER, change.id, signature, 2)
        return change


@pytest.fixture
async def desk(bank, parties):
    await bank.publish_list(VARNIK, *OTHERS)
    await bank.name(parties.payee, "Oskel Varnick")
    desk = Desk(bank, parties)
    await desk.set_up()
    assert await desk.is_hit()
    return desk
