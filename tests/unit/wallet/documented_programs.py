"""Finds the complete Python programs in a page of the manual."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
BLOCK = re.compile(r"```python\n# (?P<name>\w+\.py)[^\n]*\n(?P<code>.*?)```", re.DOTALL)
