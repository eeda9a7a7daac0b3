"""Tests that the demo's ISO 20022 messages are valid, and that the libraries which parse the
responses detect errors.
"""

from pathlib import Path

import pytest

from demos.iso_cross_check import PUBLISHED, Reader
from demos.iso_day import BICS, Day
from tallystick.network.iso20022.messages import read


@pytest.mark.parametrize("schemas", [PUBLISHED, Path("nowhere")])
def test_others_read_a_day_of_messages_and_find_a_fault(schemas: Path) -> None:
    if schemas == PUBLISHED and not PUBLISHED.is_dir():
        pytest.skip("the published schemas are not beside this checkout")
    day, reader = Day(), Reader(schemas)
    text = day.file(day.payments(BICS[0], 3))
    assert [message.faults for message in read([text.encode()])] == [()] * 3
    assert reader.faults(text.encode()) == []
    for wrong in (text.replace("<ChrgBr>", "<X/><ChrgBr>", 1), text.replace(">SHAR<", ">HALF<", 1)):
        [fault] = reader.faults(wrong.encode())
        assert fault.startswith("pacs.008.001.08: ")
    assert reader.faults(b"<Messages/>") == ["the file contains no ISO 20022 message"]


def test_a_day_is_the_same_each_time() -> None:
    one, two = Day(), Day()
    assert [one.payments(bic, 5) for bic in BICS] == [two.payments(bic, 5) for bic in BICS]
