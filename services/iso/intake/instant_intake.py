"""Takes instant payments and the answers to offers, which must not wait behind a large file.

It has its own lock and transactions, and detects duplicates as another instance would.
"""

from collections.abc import Sequence

from tallystick.network.iso20022.values import StatusReport
from tallystick.services.iso.delivery.received_offers import ReceivedOffers
from tallystick.services.iso.intake.file_intake import Intake, IntakeResult, SmallFile


class InstantIntake(Intake):
    """The intake of time-critical files. Set `offers` and `ordinary` before use."""

    offers: ReceivedOffers
    ordinary: Intake

    async def _begin_file(self) -> None:
        self.is_paused = self.ordinary.is_paused
        await super()._begin_file()

    async def _store_group(self, files: Sequence[SmallFile]) -> list[IntakeResult]:
        """Record the answers without storing their messages, and store the other files."""
        reports = list(map(_list_reports, files))
        if any(reports):
            await self.offers.record_answers([report for group in reports for report in group])
        others = [file for file, group in zip(files, reports, strict=True) if not group]
        results = iter(await super()._store_group(others) if others else ())
        return [IntakeResult() if group else next(results) for group in reports]


def _list_reports(file: SmallFile) -> list[StatusReport]:
    """Return a file's messages if all of them are valid status reports."""
    contents = (message.content for message in file.messages if not message.faults)
    reports = [content for content in contents if isinstance(content, StatusReport)]
    return reports if len(reports) == len(file.messages) else []
