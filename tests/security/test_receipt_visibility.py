"""The books service shows AML findings only to the payer's bank and the supervisor."""

import json
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from msgspec import structs

from tallystick.network.proofs.json_format import receipt_from_document
from tallystick.network.proofs.verifier import verify_receipt
from tallystick.services.books.api.events import StreamSubscription, encode_event_page
from tallystick.services.books.api.viewer_scopes import viewer_of
from tallystick.services.books.cursor import Place
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, CENTRAL, Holder, Town, town_genesis
from tests.books.stage import BooksStage
from tests.books.waiting import people_decide


@dataclass
class Scene:
    """Alice of Alder Bank pays Bob of Birch Bank."""

    stage: BooksStage
    alice: Holder
    bob: Holder
    places: dict[str, Place]

    def token(self, who: str) -> str:
        return {
            "supervisor": self.stage.supervisor,
            "payer's bank": self.stage.bank(self.alice),
            "payee's bank": self.stage.bank(self.bob),
            "payer": self.stage.customer(self.alice),
            "payee": self.stage.customer(self.bob),
        }[who]

    def viewer(self, who: str) -> Viewer:
        return viewer_of(self.stage.credentials.tokens.principal(self.token(who)))


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    town = Town(structs.replace(town_genesis(), governor=CENTRAL))
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 100_000_00))
    outcomes = town.seal(town.pays(alice, bob, 1_00))
    people_decide(town)
    outcomes += town.seal(
        town.pays(alice, bob, 2_00),
        town.pays(alice, bob, CAP_MINOR + 1),
        town.may_wait(alice, bob, CAP_MINOR + 2),
    )
    names = "level 1", "settled", "stopped", "held"
    places = {name: Place(of.height, of.index) for name, of in zip(names, outcomes, strict=True)}
    with BooksStage(tmp_path_factory.mktemp("receipts"), town) as stage:
        yield Scene(stage, alice, bob, places)


WHOLE, REDACTED, WITHHELD, HIDDEN = "with findings", "without findings", 403, 404
EXPECTED = {
    # level 1, settled, stopped by a rule, held
    "supervisor": [WHOLE, WHOLE, WHOLE, WHOLE],
    "payer's bank": [WHOLE, WHOLE, WHOLE, WHOLE],
    "payee's bank": [WHOLE, REDACTED, HIDDEN, HIDDEN],
    "payer": [WITHHELD, REDACTED, WITHHELD, REDACTED],
    "payee": [WITHHELD, REDACTED, HIDDEN, HIDDEN],
}


def _content(scene: Scene, document: object) -> str:
    receipt = receipt_from_document(document)
    assert verify_receipt(receipt, scene.stage.town.genesis).ok
    return WHOLE if receipt.outcome.findings or getattr(receipt, "findings", None) else REDACTED


@pytest.mark.parametrize("who", EXPECTED)
def test_a_receipt_is_whole_redacted_or_withheld(scene: Scene, who: str) -> None:
    replies = [scene.stage.get(f"/v1/receipts/{at}", scene.token(who)) for at in scene.places.values()]  # fmt: skip
    found = [
        _content(scene, each.document) if each.status == 200 else each.status for each in replies
    ]
    assert found == EXPECTED[who]


@pytest.mark.parametrize("who", EXPECTED)
def test_a_stream_shows_the_same_receipts(scene: Scene, who: str) -> None:
    about = StreamSubscription(scene.viewer(who), None, receipts=True)
    text = scene.stage.run(scene.stage.books.ask(encode_event_page, about, Place(0, 0))).text
    events = [json.loads(line[6:]) for line in text.splitlines() if line.startswith(b"data: ")]
    found = {
        event["place"]: _content(scene, event["receipt"]) if "receipt" in event else WITHHELD
        for event in events
    }
    assert [found.get(str(at), HIDDEN) for at in scene.places.values()] == EXPECTED[who]


def test_the_refusal_of_a_level_1_receipt_names_the_cause(scene: Scene) -> None:
    reply = scene.stage.get(f"/v1/receipts/{scene.places['level 1']}", scene.token("payee"))
    assert "protocol level 1" in reply.document["detail"]
