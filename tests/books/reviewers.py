"""Two reviewers, who sign a bank's screening decisions with their own keys."""

import json
import re
from html import unescape

from sqlalchemy import Connection

from tallystick import LocalSigner
from tallystick.services.compliance.screening import signed_log
from tallystick.services.compliance.screening.hits import load_hits
from tallystick.services.compliance.screening.policy import Change, Settings
from tallystick.services.compliance.screening.releases import build_clearance
from tallystick.services.compliance.stops.orders import clear_hit
from tallystick.services.fraud.screening.log_setup import update_log
from tallystick.services.personal_data.vault import Vault
from tallystick.wallet.core.screening_statements import compute_statement_digest
from tests.books.page_client import PageClient, PageResponse

REVIEWERS = {name: LocalSigner.generate() for name in ("anna.keller", "ben.okafor")}
REVIEWER_KEYS = {name: signer.key for name, signer in REVIEWERS.items()}


def sign(signer: LocalSigner, statement: str) -> str:
    return signer.sign(compute_statement_digest(statement)).hex()


def start_log(connection: Connection, vault: Vault, bank: int) -> str:
    """Start a bank's signed log with `REVIEWERS`, and return its pin."""
    return update_log(connection, vault, bank, Settings(four_eyes=True), REVIEWER_KEYS, "")


def sign_change(connection: Connection, bank: int, change: Change) -> None:
    """Log a change with both reviewers' signatures."""
    statement = signed_log.read_policy(connection, bank).build_statement(change)
    for signer in REVIEWERS.values():
        signed_log.add_signature(connection, bank, change, sign(signer, statement))


def sign_proposals(connection: Connection, bank: int) -> bool:
    """Sign the waiting changes of lists and settings, and return whether there were any."""
    proposals = signed_log.list_proposals(connection, bank)
    for proposal in proposals:
        sign_change(connection, bank, proposal.change)
    return bool(proposals)


def clear_signed(connection: Connection, vault: Vault, bank: int, hit: str, now_ms: int) -> None:
    """Clear a hit with both signatures, but without its case. Start the log if there is none."""
    if not signed_log.read_policy(connection, bank).is_started:
        start_log(connection, vault, bank)
    (stored,) = load_hits(connection, vault, bank, [bytes.fromhex(hit)])
    sign_change(connection, bank, build_clearance(stored))
    clear_hit(connection, bank, hit, now_ms)


def submit_signed(officer: PageClient, reviewer: str, path: str, **form: str) -> PageResponse:
    """Submit a form. If the page then asks for a signature, submit it again with the reviewer's."""
    page = officer.send(path, **form)
    if not (typed_data := re.search(r'data-typed="([^"]+)"', page.html)):
        return page
    statement = json.loads(unescape(typed_data[1]))["message"]["statement"]
    return officer.send(path, **form, signature=sign(REVIEWERS[reviewer], statement))


def submit_with_both_signatures(officer: PageClient, path: str, **form: str) -> PageResponse:
    """Submit a decision with each reviewer's signature, and return the last response."""
    for reviewer in REVIEWERS:
        if (response := submit_signed(officer, reviewer, path, **form)).status != 303:
            break
    return response
