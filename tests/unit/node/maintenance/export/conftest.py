"""One exported history that the tests in this folder share."""

import shutil
from pathlib import Path

import pytest

from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.maintenance.export import working_ledger
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.maintenance.export.histories import (
    FORMAT_1_EXPORT,
    MemoryBlockSource,
    ThreeDayHistory,
    certify_blocks,
    run_export,
)


@pytest.fixture(scope="session")
def history() -> ThreeDayHistory:
    return ThreeDayHistory()


@pytest.fixture(scope="session")
def records(history: ThreeDayHistory) -> list[BlockRecord]:
    return certify_blocks(history.builder)


@pytest.fixture(scope="session")
def original_export(records: list[BlockRecord], tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the story's export, in a folder whose name needs quoting in SQL and in globs."""
    folder = tmp_path_factory.mktemp("audit") / "the bank's [2024] export"
    run_export(folder, MemoryBlockSource(records))
    return folder


@pytest.fixture
def folder(original_export: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a copy of the export. Temporary ledgers are kept in memory, which is faster."""
    monkeypatch.setattr(working_ledger, "create_scratch_store", lambda *_: MemoryStore())
    return shutil.copytree(original_export, tmp_path / "export")


@pytest.fixture(scope="session")
def mixed_export(records: list[BlockRecord], tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the story's export, whose first day a release wrote in format 1."""
    folder = shutil.copytree(FORMAT_1_EXPORT, tmp_path_factory.mktemp("mixed") / "export")
    run_export(folder, MemoryBlockSource(records))
    return folder
