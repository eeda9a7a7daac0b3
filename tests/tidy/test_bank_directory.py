"""Only the code that defines the founding banks reads them from the genesis document.

Any other reader would miss the banks that were admitted later, and must use `Banks`.
"""

import re

from tests.tidy.repository import PACKAGES, ROOT

DIRECT_READ = re.compile(r"(?<!working_set)\.participants\b")
"""`working_set.participants` is the ledger's own state."""
ALLOWED = (
    # The definition of a network and of its first state.
    "network/wire/genesis.py",
    "contracts/genesis_state.py",
    "contracts/state.py",
    # The directories.
    "network/wire/bank_directory.py",
    "js/src/banks.js",
    "services/database/generations/table_generations.py",
    # Creating a network.
    "cli/bootstrap/commands.py",
    "deploy/local_network/foreground.py",
    "deploy/local_network/network_init.py",
    "deploy/founding/",
    # Recognizes a founder's descriptor, and handles admitted banks separately.
    "deploy/onboarding/hosted_bank.py",
    # Reads the list in network.json, which has an admitted bank's own entry.
    "js/src/node.js",
)


def test_only_listed_files_read_the_genesis_participants() -> None:
    sources = (
        path
        for folder in (*PACKAGES, "js/src")
        if folder != "tallystick"  # its subfolders are links to the others
        for path in (ROOT / folder).rglob("*")
        if path.suffix in (".py", ".js", ".html")
    )
    readers = [
        name
        for path in sources
        if not (name := path.relative_to(ROOT).as_posix()).startswith(ALLOWED)
        and DIRECT_READ.search(path.read_text("utf-8"))
    ]
    assert not readers, "use Banks (network/wire/bank_directory.py) instead"
