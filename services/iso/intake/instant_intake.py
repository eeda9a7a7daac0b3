"""Takes instant payments and the answers to offers, which must not wait behind a large file.

It has its own lock and transactions, and detects duplicates as another instance would.
"""

from collections.abc import Sequence
from itertools import compress

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import StatusReport
from tallystick.services.iso.delivery.received_offers import ReceivedOffers, can_answer_offers
from tallystick.services.iso.intake.file_intake import Intake, IntakeResult, SmallFile
from tallystick.services.iso.messages.file_rejection import FileRejection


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
            answers = [message for file in compress(files, reports) for message in file.messages]
            await self.validator.validate(answers, self._local_time())
            await self.offers.record_answers([report for group in reports for report in group])
        others = [file for file, group in zip(files, reports, strict=True) if not group]
        results = iter(await super()._store_group(others) if others else ())
        return [IntakeResult() if group else next(results) for group in reports]


async def check_answers(messages: Sequence[Message]) -> FileRejection | None:
    """Refuse a pacs.002 that would be ignored, while the hub still has time to correct it."""
    for message in messages:
        if isinstance(message.content, StatusReport) and not can_answer_offers(message.content):
            text = (
                "The answer to an offer needs a TxInfAndSts with OrgnlUETR or OrgnlTxId, and the "
                "status ACCP, ACTC, ACWP or RJCT. No answer in this file was recorded."
            )
            return FileRejection(message.reference or "", text, "TxInfAndSts/TxSts", message)
    return None


def _list_reports(file: SmallFile) -> list[StatusReport]:
    """Return a file's messages if all of them are valid status reports."""
    contents = (message.content for message in file.messages if not message.faults)
    reports = [content for content in contents if isinstance(content, StatusReport)]
    return reports if len(reports) == len(file.messages) else []
