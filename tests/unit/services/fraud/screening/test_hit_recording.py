"""Writers that find the same party at the same time store one hit."""

import asyncio

from tallystick.services.compliance.screening import hits
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tests.books.customers import BANK_VIEWER
from tests.unit.services.books.installation import Installation


async def test_concurrent_findings_share_one_hit(server, tmp_path):
    site, bank = Installation(server.create_database(), tmp_path), BANK_VIEWER.bank
    match = hits.ListMatch("un", "7", b"entry", "VARNIK, Oskel", 100, (), ())
    finding = Finding(bank, hits.ScreenedParty("Oskel Varnik", "creditor"), (match,), None)
    async with site.running() as books:
        write = books.database.write_durably
        counts = await asyncio.gather(
            *(write(record_findings, books.keys, [finding], 2) for _ in range(4))
        )
        stored = await books.database.read(hits.list_uncleared_hits, books.keys, bank)
    assert (sum(counts), len(stored)) == (1, 1)
