"""Command-line options for the golden scenarios. They are available when this directory is named on
the command line or collected.
"""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("plays")
    group.addoption("--rewrite", action="store_true", help="regenerate the scenarios' transcripts")
    group.addoption("--diagrams", metavar="DIR", help="draw each play as a Mermaid diagram there")
