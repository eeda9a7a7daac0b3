"""Tests that an encrypted segment file reveals nothing without its key, and that any tampering
makes decryption fail.
"""

import re
from pathlib import Path

import pytest

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.node.core.ledger import schema
from tallystick.node.maintenance import segment_files
from tallystick.node.maintenance.backup_segments import SEGMENT
from tallystick.node.maintenance.data_folder import write_file
from tallystick.node.maintenance.segment_files import open_segment, seal
from tallystick.node.storage.key_encryption_key import KeyInMemory

OLD, NEW = (KeyInMemory(bytes([number]) * 32, f"key {number}") for number in (1, 2))
PATH = Path("archive/blocks-0000000000000001-0000000000000002.seg")
ROWS = [(schema.at_height(schema.BLOCK, height), b"known text" * height) for height in (1, 2)]
PLAIN = SEGMENT.encode(ROWS)


def refused(data: bytes, why: str, path: Path = PATH) -> None:
    with pytest.raises(OperationalError, match=re.escape(path.name) + f".*{why}"):
        assert SEGMENT.decode(open_segment(path, data, [OLD])) != ROWS


def test_a_file_opens_with_its_key_among_others_and_shows_nothing_without() -> None:
    data = seal(PATH.name, PLAIN, NEW)
    assert b"known text" not in data
    assert open_segment(PATH, data, [OLD, NEW]) == PLAIN
    for keys, have in (((), ""), ((OLD,), f"; key 1 has the id {OLD.id}")):
        with pytest.raises(OperationalError, match=f"the id {NEW.id}: specify that key with --key{have}$"):  # fmt: skip
            open_segment(PATH, data, keys)


def test_every_file_has_a_data_key_of_its_own() -> None:
    """The fixed nonce is therefore used only once per key, and identical files never have the same
    ciphertext.
    """
    assert len({seal(PATH.name, PLAIN, OLD)[-len(PLAIN) :] for _ in range(50)}) == 50


def test_a_file_in_which_any_byte_was_changed_or_cut_does_not_open() -> None:
    data = seal(PATH.name, PLAIN, OLD)
    for at in range(len(segment_files.SEALED), len(data)):
        refused(
            data[:at] + bytes([data[at] ^ 1 << at % 8]) + data[at + 1 :], "was changed, truncated"
        )
        refused(data[:at], "was changed, truncated")
    refused(data + b"\0", "was changed, truncated")


def test_a_heading_that_was_changed_makes_it_no_segment_at_all() -> None:
    data = seal(PATH.name, PLAIN, OLD)
    for at in range(len(segment_files.SEALED)):
        spoilt = data[:at] + bytes([data[at] ^ 1 << at % 8]) + data[at + 1 :]
        with pytest.raises(Refused, match=r"MALFORMED|NON_CANONICAL"):
            SEGMENT.decode(open_segment(PATH, spoilt, [OLD]))


def test_a_file_in_another_ones_place_does_not_open() -> None:
    other = PATH.with_name("blocks-0000000000000003-0000000000000004.seg")
    refused(seal(PATH.name, PLAIN, OLD), "or renamed", other)


def test_a_file_in_clear_is_read_as_it_is() -> None:
    assert open_segment(PATH, PLAIN, [OLD]) == PLAIN


def test_a_file_has_its_name_only_once_it_is_whole(tmp_path: Path) -> None:
    path = tmp_path / "file.seg"
    cut_off = path.with_name("file.seg.new")
    cut_off.touch(mode=0o600)
    cut_off.write_bytes(b"by a crash, and longer")
    write_file(path, b"whole")
    assert {each.name: each.read_bytes() for each in tmp_path.iterdir()} == {"file.seg": b"whole"}
    assert path.stat().st_mode & 0o777 == 0o600
    with pytest.raises(OperationalError, match="cannot write"):
        write_file(tmp_path / "nowhere" / "file.seg", b"whole")
