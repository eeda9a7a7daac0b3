"""The libraries that validate the hub SDK's messages detect errors."""

from pathlib import Path

import pytest

from tests.unit.hub.message_validator import PUBLISHED_SCHEMAS, MessageValidator
from tests.unit.network.iso20022.samples import sample_document


@pytest.mark.parametrize("schemas", [PUBLISHED_SCHEMAS, Path("nowhere")])
def test_valid_message_passes_and_errors_are_detected(schemas: Path) -> None:
    if schemas == PUBLISHED_SCHEMAS and not PUBLISHED_SCHEMAS.is_dir():
        pytest.skip(f"no published schemas at {PUBLISHED_SCHEMAS}")
    text, validator = sample_document("pacs.008.001.08"), MessageValidator(schemas)
    assert validator.find_errors(text.encode()) == []
    for invalid in ("<X/><ChrgBr>", "<ChrgBr>X"):
        [error] = validator.find_errors(text.replace("<ChrgBr>", invalid, 1).encode())
        assert error.startswith("pacs.008.001.08: ")
    assert validator.find_errors(b"<Messages/>") == ["the file contains no ISO 20022 message"]
