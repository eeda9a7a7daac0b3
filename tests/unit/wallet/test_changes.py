"""An officer's change file is first described in words, then settles as one change on the
ledger.
"""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import BlockProof
from tallystick.network.proofs.state_proof import StateProof
from tallystick.network.proofs.state_records import ProvenRecord, parse_record_name
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import NodeId, PaymentId
from tallystick.network.wire.transactions import Change
from tallystick.wallet._api.governance import ChangeSource, PlannedChange
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.approval_terms import approval_validity_ms
from tallystick.wallet.core.change_description import NameFormatter, describe_change
from tallystick.wallet.core.change_file import read_entries
from tallystick.wallet.core.tx_builder import has_same_intent
from tallystick.wallet.errors import NotSent
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.reads.protocol_level import NetworkLevel
from tallystick.wallet.transport.network_file import EndpointEntry, NetworkFile
from tests.vectors.levels.play import ALDER, BIRCH, GOVERNOR, HistoryBuilder

CHANGE_FILE = """\
# More for customers that we know well
[[limit]]
asset = "EUR"
tier = 1
one_payment = "7.50"
in_24_hours = "1,250.00"
"""


class InMemoryWallet(Wallet):
    """A governor's wallet that reads from an in-memory ledger and submits to its next block."""

    def __init__(self, level: int = 2) -> None:
        self.play, self._level = HistoryBuilder(level), level
        dummy_endpoint = EndpointEntry("nowhere", "https://127.0.0.1:1", "00" * 32)
        network = NetworkFile("town", self.play.ledger.genesis, (dummy_endpoint,))
        super().__init__(network, LocalSigner(bytes([1]) * 32), now_ms=lambda: self.play.time_ms)

    async def record(self, name: str) -> ProvenRecord:
        ledger, key = self.play.ledger, parse_record_name(name)
        account = ledger.accounts.get(key.removeprefix(b"account/"))
        value = account.encode() if account is not None else ledger.records.get(key)
        header_fields = (
            1,
            ledger.chain,
            0,
            0,
            ledger.height,
            ZERO,
            ZERO,
            self.play.time_ms,
            NodeId(0),
            ZERO,
        )
        certificate = Certificate(2, 0, 0, ledger.height, ZERO, ZERO, ())
        block = BlockProof(Header(*header_fields), Result(ZERO, ZERO, ZERO), certificate, None, ())
        return ProvenRecord("tallystick/record", 1, key, value, ZERO, StateProof(b"", ()), block)

    async def level(self) -> NetworkLevel:
        return NetworkLevel(self._level, (), 1, 1, 1)

    def settle(self, *planned: PlannedChange) -> list[int]:
        """Sign and execute changes in one block. The result has 0 for each change that settled."""
        return self.play.block(*(self.sign(plan.transaction).raw for plan in planned))


@pytest.fixture
def town() -> InMemoryWallet:
    return InMemoryWallet()


def as_mapping(text: str) -> ChangeSource:
    """Return the file's tables as the mapping that an app would pass."""
    tables: dict[str, list[dict[str, Any]]] = {}
    for entry in read_entries(text.encode()):
        tables.setdefault(entry.table, []).append(dict(entry.values))
    return tables


async def test_change_file_is_summarized_and_applied(town: InMemoryWallet, tmp_path: Path) -> None:
    file = tmp_path / "limits.toml"
    file.write_text(CHANGE_FILE)
    plan = await town.plan_change(file)
    assert plan.sentences == (
        "Accounts of tier 1 may send at most 7.50 EUR in one payment, from the next block on. Now: 5.00 EUR, since block 0.",
        "Accounts of tier 1 may send at most 1,250.00 EUR within 24 hours, from the next block on. Now: 10.00 EUR, since block 0.",
    )
    assert plan.transaction.account == town.play.root(GOVERNOR)
    assert town.settle(plan) == [0]
    second_plan = await town.plan_change(file)
    assert "Now: 7.50 EUR, since block 2." in str(second_plan)


async def test_payment_limit_above_daily_limit_is_refused(town: InMemoryWallet) -> None:
    """No payment could reach that limit, so one of the two is a typo, such as 1,000 for
    1,000,000.
    """
    limit = {"asset": "EUR", "tier": "1", "one_payment": "750,000.00", "in_24_hours": "1,000.00"}
    with pytest.raises(NotSent, match="per-payment limit of 750,000"):
        await town.plan_change({"limit": [limit]})
    del limit["in_24_hours"]
    assert "The 24-hour limit still rejects any payment above 10.00 EUR." in str(
        await town.plan_change({"limit": [limit]})
    )
    del limit["one_payment"]
    daily_limit_only = {"limit": [limit | {"in_24_hours": "4.00"}]}
    assert "still rejects any payment above 4.00 EUR" in str(
        await town.plan_change(daily_limit_only)
    )


async def test_description_shows_current_and_planned_limits(
    town: InMemoryWallet,
) -> None:
    def make_change(amount: str, **extra: int) -> ChangeSource:
        return {"limit": [{"asset": "EUR", "tier": 1, "one_payment": amount, **extra}]}

    assert town.settle(await town.plan_change(make_change("900", from_block=1_000))) == [0]
    immediate_text = str(await town.plan_change(make_change("7.50")))
    assert (
        "Now: 5.00 EUR, since block 0. Planned: 900.00 EUR from block 1000 on; this change cancels that."
        in immediate_text
    )
    scheduled_text = str(await town.plan_change(make_change("7.50", from_block=2_000)))
    assert (
        "Now: 5.00 EUR, since block 0. Planned: 900.00 EUR from block 1000 on; until then."
        in scheduled_text
    )


async def test_change_validity_is_capped_at_network_maximum(
    town: InMemoryWallet,
) -> None:
    """The latest block may be a few seconds old, and 0.2.0 nodes validate a change against its
    time.
    """
    town.terms = replace(town.terms, max_validity_ms=60_000)
    plan = await town.plan_change(as_mapping(CHANGE_FILE))
    assert plan.transaction.valid_until_ms == town.play.time_ms + 30_000
    assert approval_validity_ms(60_000) == 30_000
    assert approval_validity_ms(86_400_000) == 86_340_000


async def test_rebuilding_change_preserves_its_intent(town: InMemoryWallet) -> None:
    """A command that is rerun with the same id therefore gets the first outcome."""
    id_ = PaymentId(b"\x07" * 32)
    first = await town.plan_change(as_mapping(CHANGE_FILE), id=id_)
    town.settle(first)
    second = await town.plan_change(as_mapping(CHANGE_FILE), id=id_)
    assert first.transaction.limits != second.transaction.limits
    assert has_same_intent(first.transaction, second.transaction)


async def test_tiers_assets_and_roles_accept_bank_names(town: InMemoryWallet) -> None:
    ledger = town.play.ledger
    town.play.block(town.play.open_account(BIRCH, (3,), (6,)))
    bob = account_id(ledger.chain, BIRCH, 1)
    text = f"""
        [[account]]
        account = "{bob.hex()}"
        tier = 3
        [[role]]
        role = "compliance"
        holder = "Alder"
        [[role]]
        role = "successor"
        holder = "birch"
        after_days = 10
        [[asset]]
        code = "KWD"
        issuer = "Central bank"
        supply_cap = "9,000,000.000"
        [[limit]]
        asset = "KWD"
        tier = 3
        one_payment = 100
        in_24_hours = 1000.5
    """
    plan = await town.plan_change(as_mapping(text))
    alder, birch = town.play.root(ALDER).hex(), town.play.root(BIRCH).hex()
    assert plan.sentences == (
        "KWD becomes an asset with 3 decimal places. Central bank issues it, up to a supply cap of 9,000,000.000 KWD.",
        "Accounts of tier 3 may send at most 100.000 KWD in one payment, from the next block on. Currently no limit is set, so all their payments are rejected.",
        "Accounts of tier 3 may send at most 1,000.500 KWD within 24 hours, from the next block on. Currently no limit is set, so all their payments are rejected.",
        f"Account {bob.hex()} moves to tier 3, whose limits apply immediately. Its current tier is 1.",
        f"Alder's own account {alder} becomes compliance: it sets limits and tiers.",
        f"Birch's own account {birch} becomes successor: it may replace the governor after 10 days without activity by the governor.",
    )
    assert town.settle(plan) == [0]
    assert ledger.accounts[bob].tier == 3
    assert (await town.plan_change(as_mapping(CHANGE_FILE))).transaction.account == town.play.root(
        ALDER
    )
    kwd_change = as_mapping('[[limit]]\nasset = "KWD"\ntier = 3\none_payment = "7.50"')
    assert "7.500 KWD" in str(await town.plan_change(kwd_change))


async def test_concurrent_changes_do_not_overwrite_each_other(
    town: InMemoryWallet,
) -> None:
    first, second = [
        await town.plan_change(as_mapping(CHANGE_FILE.replace("7.50", amount)))
        for amount in ("8.00", "9.00")
    ]
    assert town.settle(first, second) == [0, 150]


async def test_change_is_described_without_network_state(town: InMemoryWallet) -> None:
    plan = await town.plan_change(as_mapping(CHANGE_FILE))
    lines = list(describe_change(plan.transaction, town.terms, NameFormatter(town.network.genesis)))
    assert (
        lines[0]
        == "Accounts of tier 1 may send at most 7.50 EUR in one payment, from the next block on."
    )
    empty_change = Change(*list(plan.transaction.__reduce__()[1])[:6], (), (), (), ())
    assert list(describe_change(empty_change, town.terms, NameFormatter(town.network.genesis))) == [
        "Nothing changes: this only shows that the governor is active."
    ]


async def test_change_is_refused_at_level_1() -> None:
    with pytest.raises(NotSent, match="does not support this transaction type yet"):
        await InMemoryWallet(1).plan_change(as_mapping(CHANGE_FILE))


SAVED_VARIANTS = {
    "by Windows' Notepad": b"\xef\xbb\xbf" + CHANGE_FILE.replace("\n", "\r\n").encode(),
    "as Unicode": CHANGE_FILE.replace("\n", "\r\n").encode("utf-16"),
    "with the line ends of an old Mac": CHANGE_FILE.replace("\n", "\r").encode(),
    "with a word processor's quotation marks": CHANGE_FILE.replace('"EUR"', "“EUR”").encode(),
    "with those in Windows' code page": CHANGE_FILE.replace('"EUR"', "“EUR”").encode("cp1252"),
    "with an amount that has none": CHANGE_FILE.replace('"1,250.00"', "1,250.00").encode(),
    "with Swiss thousands": CHANGE_FILE.replace('"1,250.00"', "1’250.00 # a day").encode(),
    "with blanks between thousands": CHANGE_FILE.replace("1,250.00", "1\u202f250.00").encode(),
    "with the currency beside the amount": CHANGE_FILE.replace("7.50", "€ 7.50").encode(),
    "with one bracket": CHANGE_FILE.replace("[[limit]]", "[limit]").encode(),
    "in small letters": CHANGE_FILE.replace("EUR", "eur").encode(),
    "with German signs": CHANGE_FILE.replace("1,250.00", "1.250,00")
    .replace("7.50", "7,50")
    .encode(),
}


@pytest.mark.parametrize("saved", SAVED_VARIANTS.values(), ids=SAVED_VARIANTS)
async def test_change_file_tolerates_editor_variants(
    town: InMemoryWallet, tmp_path: Path, saved: bytes
) -> None:
    file = tmp_path / "limits.toml"
    file.write_bytes(saved)
    limits = (await town.plan_change(file)).transaction.limits
    assert [limit.limit_minor for limit in limits] == [750, 125_000]


INVALID_LINES = {
    'asset = "USD"': "line 3: USD is not on this network (it has EUR, JPY)",
    'asset = "EUR': "line 3: a quotation mark is missing",
    "asset = EUR": "line 3: text values must be in quotation marks",
    'aset = "EUR"': "line 3: 'aset' is not a field of [[limit]] (did you mean asset?)",
    "": "line 2: [[limit]] needs asset",
    'asset = "EUR"\nasset = "EUR"': "line 4: this field appears twice in the same table",
    'asset = "EUR"\nfrom_block = "Monday"': "line 4: from_block must be a whole number, not 'Monday'",
    "asset =": "line 3: the value is missing",
}


@pytest.mark.parametrize(("line", "said"), INVALID_LINES.items())
async def test_error_names_line_and_cause(
    town: InMemoryWallet, tmp_path: Path, line: str, said: str
) -> None:
    file = tmp_path / "limits.toml"
    file.write_text(CHANGE_FILE.replace('asset = "EUR"', line))
    with pytest.raises(NotSent) as caught:
        await town.plan_change(file)
    assert said in str(caught.value)


INVALID_VALUES = {
    "tier = 4": "line 2: tier must be a whole number from 0 to 3, not '4'",
    'one_payment = "1.250"': "line 3: '1.250' may mean 1250 or 1.250, and no other amount in the file shows which",
    'one_payment = "-5"': "line 3: '-5' is not an amount",
    'one_payment = "0.001"': "line 3: '0.001' has more than 2 decimals",
}


@pytest.mark.parametrize(("line", "said"), INVALID_VALUES.items())
async def test_ambiguous_or_invalid_value_is_refused(
    town: InMemoryWallet, tmp_path: Path, line: str, said: str
) -> None:
    tier = "tier = 1\n" if not line.startswith("tier") else ""
    file = tmp_path / "limits.toml"
    file.write_text(
        f'[[limit]]\n{tier}{line}\nasset = "EUR"\none_payment = 1'
        if not tier
        else f'[[limit]]\n{tier}{line}\nasset = "EUR"'
    )
    with pytest.raises(NotSent) as caught:
        await town.plan_change(file)
    assert said in str(caught.value)


async def test_word_document_gives_clear_error(town: InMemoryWallet, tmp_path: Path) -> None:
    file = tmp_path / "limits.docx"
    file.write_bytes(b"PK\x03\x04 and the rest")
    with pytest.raises(NotSent, match="a Word or Excel document: save it as plain text"):
        await town.plan_change(file)


async def test_changes_for_two_roles_require_two_files(town: InMemoryWallet) -> None:
    role_change = '[[role]]\nrole = "compliance"\nholder = "Alder"'
    assert town.settle(await town.plan_change(as_mapping(role_change))) == [0]
    combined = as_mapping(CHANGE_FILE + role_change)
    with pytest.raises(NotSent, match="split the file"):
        await town.plan_change(combined)
