"""Documents with the same markup share one parse, and each yields its own parties."""

from tallystick.services.iso.screening import named_parties
from tallystick.services.iso.screening.named_parties import extract_parties
from tests.unit.services.iso.delivery.gateways import sample_message

NAMES = {"Ann Lee": "Ann Lee", "A &lt;B&gt; &amp;amp; C": "A <B> &amp; C", "0": "0"}


def list_names(canonical):
    return {party.role: party.name for party in extract_parties(canonical)}


def test_same_markup_is_parsed_once_and_without_its_values(monkeypatch):
    parsed, parse = [], named_parties.fromstring
    monkeypatch.setattr(named_parties, "fromstring", lambda xml: parsed.append(xml) or parse(xml))
    named_parties._locate_cached.cache_clear()
    for written, name in NAMES.items():
        names = list_names(sample_message(**{"Boulangerie Petit": written}).canonical)
        assert (names["creditor"], names["debtor"]) == (name, "Müller & Söhne")
    (markup,) = parsed
    assert "Müller" not in markup


def test_free_content_and_long_markup_hide_no_party():
    free = '<x a="1>2">text<Cdtr><Nm>Hidden</Nm></Cdtr>tail</x>' + "<y>1</y>" * 2_000
    document = f'<Document xmlns="urn:x"><Dbtr><Nm>Ann</Nm></Dbtr>{free}</Document>'
    named_parties._locate_cached.cache_clear()
    names = list_names(document.encode())
    assert names.pop("remittance text").startswith("text\0tail")
    assert names == {"debtor": "Ann", "creditor": "Hidden"}
    assert named_parties._locate_cached.cache_info().currsize == 0
