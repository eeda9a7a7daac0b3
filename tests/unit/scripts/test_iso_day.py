"""Tests that the demo's ISO 20022 messages are valid, and that the libraries which parse the
responses detect errors.
"""

from pathlib import Path

import pytest

from demos.iso_cross_check import PUBLISHED_SCHEMAS, MessageValidator
from demos.iso_day import BICS, DayGenerator
from tallystick.network.iso20022.messages import read


@pytest.mark.parametrize("schemas", [PUBLISHED_SCHEMAS, Path("nowhere")])
def test_demo_messages_parse_and_errors_are_detected(schemas: Path) -> None:
    if schemas == PUBLISHED_SCHEMAS and not PUBLISHED_SCHEMAS.is_dir():
        pytest.skip(f"no published schemas at {PUBLISHED_SCHEMAS}")
    day, reader = DayGenerator(), MessageValidator(schemas)
    text = day.file(day.payments(BICS[0], 3))
    assert [message.faults for message in read([text.encode()])] == [()] * 3
    assert reader.find_errors(text.encode()) == []
    for invalid in (
        text.replace("<ChrgBr>", "<X/><ChrgBr>", 1),
        text.replace(">SHAR<", ">HALF<", 1),
    ):
        [error] = reader.find_errors(invalid.encode())
        assert error.startswith("pacs.008.001.08: ")
    assert reader.find_errors(b"<Messages/>") == ["the file contains no ISO 20022 message"]


def test_demo_day_is_deterministic() -> None:
    first, second = DayGenerator(), DayGenerator()
    assert [first.payments(bic, 5) for bic in BICS] == [second.payments(bic, 5) for bic in BICS]
