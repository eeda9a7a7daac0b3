"""Every kind of record is included when a data subject's data is exported or erased."""

import re
from pathlib import Path

from tallystick import services
from tallystick.deploy.bank import record_kinds as kinds


def test_every_record_kind_is_registered():
    root = Path(services.__file__).parent
    declared = [
        name
        for path in root.rglob("*.py")
        for name in re.findall(r"\bRecordKind\(\s*\"([^\"]+)\"", path.read_text())
    ]
    assert len(declared) >= 5
    assert sorted(declared) == sorted(kind.name for kind in kinds.KINDS)
