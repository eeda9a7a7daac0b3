"""A reviewer opens a held payment, sees the reason and the payer's usual activity, and signs a
decision in their wallet.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from html import unescape
from pathlib import Path
from typing import Any

import pytest
from eth_account import Account
from eth_account.messages import encode_typed_data
from msgspec import json

from tallystick.network.wire.transactions import Decide, Ruling
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import OutcomeUnknown
from tests.books.ledgers import ALDER, BIRCH
from tests.books.visitor import PagesStage, Visitor
from tests.books.waiting import WaitingTown, waiting_town
from tests.sim.crypto import spend_key


@dataclass
class Nodes:
    """Fake nodes that receive a decision but lose the response."""

    heard: list[Signed] = field(default_factory=list)

    async def reviewers(self, bank: int, token: str) -> list[bytes]:
        return []

    async def send(self, signed: Signed, token: str) -> Any:
        self.heard.append(signed)
        raise OutcomeUnknown("No final answer: waited 30 s", signed.reference)


@pytest.fixture(scope="module")
def town() -> WaitingTown:
    return waiting_town()


@pytest.fixture(scope="module")
def nodes() -> Nodes:
    return Nodes()


@pytest.fixture(scope="module")
def stage(
    town: WaitingTown, nodes: Nodes, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[PagesStage]:
    folder: Path = tmp_path_factory.mktemp("deciding")
    with PagesStage(folder, town.town, pays=nodes) as running:
        yield running


@pytest.fixture(scope="module")
def officer(stage: PagesStage) -> Visitor:
    return Visitor(stage).signed_in(stage.token("read:own submit", ALDER))


def test_the_list_of_work_leads_to_the_case(officer: Visitor, town: WaitingTown) -> None:
    digest = town.began["waits"].digest.hex()
    page = officer.open("/compliance")
    assert f'href="/waiting/{digest}"' in page.html
    assert "1 payment held for review" in page.text
    case = officer.open(f"/waiting/{digest}")
    assert "The per-payment limit is 5,000.00 USD" in case.text
    assert 'value="let-go">Release<' in case.html


def test_a_payment_that_was_let_go_is_not_said_to_wait_any_more(
    officer: Visitor, town: WaitingTown
) -> None:
    """A user who reads that nothing has been paid yet would pay again."""
    over, waits = (town.began[name] for name in ("released", "waits"))
    page = officer.open(f"/search?q={over.id.hex()}")
    assert ("Settled" in page.text, "Previously held" in page.text) == (True, True)
    assert "Held for review" not in page.text
    first, last = sorted(
        page.links("/payments/"), key=lambda link: int(link.split("/")[2].split("-")[0])
    )
    began = officer.open(first)
    assert "has not been paid yet" not in began.text
    assert last in began.links("/payments/")
    account = officer.open(f"/accounts/{town.alice.account.hex()}").text
    assert "Paid from reserved funds" in account
    waiting = officer.open(f"/payments/{waits.height}-{waits.index}")
    assert f"/waiting/{waits.digest.hex()}" in waiting.links("/waiting/")


def test_an_officer_signs_what_he_sees_and_is_not_told_more_than_is_known(
    officer: Visitor, nodes: Nodes, town: WaitingTown
) -> None:
    digest, root = town.began["waits"].digest, town.officer.account
    page = officer.send(f"/waiting/{digest.hex()}", account=root.hex(), verdict="let-go")
    assert page.status == 200, page.text
    typed = json.decode(unescape(re.findall(r'data-typed="([^"]+)"', page.html)[0]))
    assert typed["message"]["payment"] == f"0x{digest.hex()}"
    message = encode_typed_data(full_message=typed)
    signature = Account.from_key(spend_key(ALDER).secret).sign_message(message).signature
    hidden = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.html))
    said = officer.send(
        f"/waiting/{digest.hex()}/send", **hidden | {"signature": "0x" + bytes(signature).hex()}
    )
    assert said.status == 202
    assert "not confirmed yet" in said.text
    heard = decode(nodes.heard[-1].raw)
    assert isinstance(heard, Decide)
    assert (heard.payment, heard.verdict, heard.account) == (digest, Ruling.LET_GO, root)


def test_another_bank_finds_no_case_and_a_customer_no_figures(
    stage: PagesStage, town: WaitingTown
) -> None:
    digest = town.began["waits"].digest.hex()
    stranger = Visitor(stage).signed_in(stage.token("read:own submit", BIRCH))
    assert stranger.open(f"/waiting/{digest}").status == 404
    assert stranger.open("/waiting/nonsense").status == 404


def test_a_customer_reads_why_it_waits_and_what_may_still_leave(
    stage: PagesStage, town: WaitingTown
) -> None:
    began = town.began["waits"]
    alice = Visitor(stage).signed_in(stage.customer(town.alice))
    page = alice.open(f"/payments/{began.height}-{began.index}")
    assert "is held for review" in page.text
    assert "5,000.00 USD for the next payment" in page.text
    assert "0.00 of the 24-hour limit of 20,000.00 is used" in page.text
    assert "R01" not in page.text
