"""The readable payments of a file that the gateway refuses are screened as attempts."""

from functools import partial
from unittest.mock import AsyncMock

from tallystick.services.iso.intake import inbox
from tallystick.services.iso.intake.file_intake import SMALL_FILE_BYTES_MAX
from tests.books.receiving_bank import open_receiving_bank
from tests.unit.network.iso20022.samples import sample_document


def test_payments_around_an_error_raise_hits_although_they_share_a_uetr(tmp_path):
    names = "Korvath Dulsimer", "Zandor Quellish", "Malvern Ostrakh"
    first, second, third = (sample_document().replace("Müller &amp; Söhne", n) for n in names)
    invalid = sample_document().replace("pacs.008.001.08", "pacs.999.001.01")
    with open_receiving_bank(tmp_path) as gateway:
        for name in names:
            gateway.bank.import_name(name)
        intake, responses = gateway.intake, AsyncMock()
        intake.screen_refused = partial(gateway.screening.screen_refused, gateway.account.account)
        for body in (
            f"<All>{first}</Malformed>",
            f"<All>{invalid}{' ' * SMALL_FILE_BYTES_MAX}{second}</All>",
        ):
            assert gateway.run(intake.ingest_request(body.encode())).rejection
        folder = inbox.Inbox(tmp_path / "in", intake, responses, print)
        (tmp_path / "in" / "file.xml").write_text(f"<All>{invalid}{third}</All>")
        for _ in range(2):
            gateway.run(folder.process_ready_files())
        responses.reject_file.assert_awaited_once()
        gateway.work(1)
        assert [gateway.bank.find_hit(name)[1]["state"] for name in names] == ["open"] * 3
