"""Rule files are parsed strictly, and rules match exactly the payments that they describe."""

import pytest
from msgspec.structs import replace

from tallystick.services.fraud.account_profile import DAY_MS, HOUR_MS
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.monitoring.monitor import HOURLY_MAX, RuleMonitor
from tallystick.services.fraud.monitoring.quantities import Asset
from tallystick.services.fraud.monitoring.rule_file import RULES_MAX, RuleFileError, parse_rules
from tallystick.services.fraud.monitoring.starter_rules import starter_rules
from tallystick.services.fraud.monitoring.variables import VARIABLES, Observation
from tallystick.services.fraud.payment_record import CustomerKind, ObservedPayment, PaymentResult
from tallystick.services.fraud.prescored_payments import InFlightPayments

OURS, THEIRS = 2, 3
STARTER = starter_rules(OURS, Asset("USD", 2), 10_000_00)


def rule_file(*conditions: str, fields: str = 'asset = "USD"', bank: int = OURS) -> str:
    listed = "".join(f'  "{each}",\n' for each in conditions)
    return f'bank = {bank}\n[[rule]]\nname = "test"\n{fields}\nwhen = [\n{listed}]\n'


def parsed(text: str):
    return parse_rules(text.encode(), "rules.toml", {})


class Ledger:
    """Feeds payments to a monitor. Lower-case names are our customers; "shop" is a business."""

    def __init__(self, *files: str) -> None:
        self.history, self.monitor, self.now_ms = PaymentHistory(), RuleMonitor(), 20_000 * DAY_MS
        self.monitor.active = {each.bank: each for each in map(parsed, files)}

    def payment(self, payer: str, payee: str, amount_minor: int, **others) -> ObservedPayment:
        banks = [OURS if each.islower() else THEIRS for each in (payer, payee)]
        kinds = [CustomerKind(each == "shop") for each in (payer, payee)]
        usual = ObservedPayment(
            self.history.position + 1, self.now_ms, payer.encode().ljust(20), payee.encode().ljust(20),
            "USD", amount_minor, PaymentResult.SETTLED, bank=banks[0], payee_bank=banks[1],
            payer_kind=kinds[0], payee_kind=kinds[1], tier=2, payee_tier=1,
        )  # fmt: skip
        return replace(usual, **others)

    def pay(
        self, payer: str, payee: str, amount_minor: int, after_ms: int = 0, **others
    ) -> list[str]:
        self.now_ms += after_ms
        payment = self.payment(payer, payee, amount_minor, **others)
        self.monitor.inspect(self.history, payment)
        self.history.take(payment)
        self.alerts = self.monitor.collect()
        return [each.title for each in self.alerts]


def test_a_large_payment_is_flagged_only_while_the_payee_is_new():
    ledger = Ledger(STARTER)
    assert ledger.pay("ann", "Landlord", 3_000_00) == []
    assert ledger.pay("ann", "Landlord", 3_000_00, 30 * DAY_MS) == []
    assert ledger.pay("ann", "Stranger", 2_499_99) == []
    assert ledger.pay("ann", "Stranger", 2_500_00, 26 * HOUR_MS) == ["large-payment-to-new-payee"]
    assert ledger.alerts[0].details.reasons == (
        "Amount: 2,500.00 USD (rule: at least 2,500.00 USD)",
        "Time since the payer first paid this payee: 1 day 2 hours (rule: less than 3 days)",
        "Length of the account's history: 31 days 2 hours (rule: at least 14 days)",
    )
    assert ledger.pay("ann", "Stranger", 2_500_00, 46 * HOUR_MS) == []


def test_fan_in_alerts_the_payees_bank_about_a_person_but_not_about_a_shop():
    ledger = Ledger(STARTER)
    assert [ledger.pay(f"P{n}", "shop", 500_00) for n in range(3)] == [[]] * 3
    assert [ledger.pay(f"P{n}", "mule", 500_00) for n in range(3)] == [[]] * 2 + [["fan-in"]]
    (alert,) = ledger.alerts
    assert (alert.bank, alert.account, alert.side) == (OURS, b"mule".ljust(20), "incoming")


def test_pass_through_is_flagged_but_a_salary_spent_on_rent_is_not():
    ledger = Ledger(STARTER)
    for _ in range(2):
        ledger.pay("Employer", "ann", 2_000_00, 30 * DAY_MS)
        rent = ledger.pay("ann", "Landlord", 1_800_00)
    assert rent == []
    ledger.pay("Victim", "mule", 2_000_00)
    assert ledger.pay("mule", "A", 800_00, HOUR_MS) == []
    assert ledger.pay("mule", "B", 800_00) == ["pass-through"]


def test_structuring_counts_only_amounts_in_the_band_within_a_week():
    ledger = Ledger(STARTER)
    ledger.pay("shop", "A", 9_000_00)
    for amount_minor in (7_999_99, 10_000_00, 9_999_99, 8_000_00):
        assert ledger.pay("shop", "A", amount_minor, 2 * DAY_MS) == []
    assert ledger.pay("shop", "B", 9_500_00) == ["structuring"]
    assert (
        "at least 8,000.00 USD and less than 10,000.00 USD" in ledger.alerts[0].details.reasons[0]
    )


def test_a_dormant_account_is_flagged_after_its_history_expired_and_after_a_test_payment():
    ledger = Ledger(STARTER)
    ledger.pay("ann", "A", 10_00)
    ledger.pay("Employer", "new", 5_000_00, 400 * DAY_MS)
    assert ledger.pay("new", "A", 1_000_00) == []
    assert ledger.pay("ann", "A", 1_00) == []
    assert ledger.pay("ann", "A", 1_000_00, HOUR_MS) == ["dormant-account"]


def test_an_account_that_spends_a_balance_older_than_the_history_was_dormant():
    ledger = Ledger(STARTER)
    ledger.pay("A", "B", 1)
    ledger.history = PaymentHistory.restored(ledger.history.dump())
    assert ledger.pay("ann", "A", 1_000_00, 44 * DAY_MS) == []
    assert ledger.pay("bea", "A", 1_000_00, DAY_MS) == ["dormant-account"]


@pytest.mark.parametrize(
    ("fields", "matches"),
    [
        ('customer = "Person"', True),
        ('customer = ["business", "unknown"]', False),
        ('counterparty = "business"', True),
        ('counterparty = "person"', False),
        ("tier = [2, 3]", True),
        ("tier = 1", False),
        ('tier = 1\ndirection = "incoming"', True),
        ('asset = ["eur", "usd"]', True),
        ('asset = "EUR"', False),
        (f'exempt = ["0x{b"shop".ljust(20).hex().upper()}"]', False),
        ("enabled = false", False),
    ],
)
def test_the_scope_selects_payments(fields, matches):
    ledger = Ledger(rule_file("pair_age < 1 hour", fields=fields))
    assert bool(ledger.pay("ann", "shop", 1)) == matches


def test_each_bank_gets_only_the_alerts_of_its_own_rules():
    incoming = 'asset = "USD"\ndirection = "incoming"'
    ledger = Ledger(rule_file("amount > 5"), rule_file("amount > 7", fields=incoming, bank=THEIRS))
    ledger.pay("ann", "Bob", 8_00)
    assert {each.bank: each.details.reasons for each in ledger.alerts} == {
        OURS: ("Amount: 8.00 USD (rule: more than 5.00 USD)",),
        THEIRS: ("Amount: 8.00 USD (rule: more than 7.00 USD)",),
    }
    assert ledger.pay("Bob", "ann", 8_00) == []


@pytest.mark.parametrize("direction", ["outgoing", "incoming"])
def test_no_variable_reveals_the_counterpartys_payments_with_others(direction):
    parties = ("ann", "Bob") if direction == "outgoing" else ("Bob", "ann")
    values = []
    for others in ((), (("Bob", "Carl"), ("Dora", "Bob"))):
        ledger = Ledger()
        ledger.pay(*parties, 9_000_00)
        ledger.now_ms += 2 * DAY_MS
        for pair in others:
            ledger.pay(*pair, 9_000_00)
        payment = ledger.payment(*parties, 9_000_00, threshold_minor=10_000_00)
        seen = Observation(ledger.history, payment, direction)
        usable = {n: v for n, v in VARIABLES.items() if seen.is_outgoing or not v.is_outgoing_only}
        values.append({name: each.read(seen, bool) for name, each in usable.items()})
    assert values[0] == values[1]
    expected = {
        "pair_total_7d": 18_000_00,
        "near_threshold_7d": 2,
        "in_band_7d": 2,
        "in_band_24h": 1,
    }
    assert expected.items() <= values[0].items()


def test_the_payees_bank_sees_a_payment_only_when_it_settles():
    ledger = Ledger(rule_file("amount > 0", fields='asset = "USD"\ndirection = "incoming"'))
    outcomes = (PaymentResult.REFUSED, PaymentResult.WAITS, PaymentResult.LET_GO)
    assert [ledger.pay("Bob", "ann", 1, went=each) for each in outcomes] == [[], [], ["test"]]


def test_an_unknown_value_fails_comparisons_and_can_be_tested_for():
    assert Ledger(rule_file("since_received < 1 day")).pay("ann", "Bob", 1) == []
    assert Ledger(rule_file("since_received is unknown")).pay("ann", "Bob", 1) == ["test"]


def test_one_customer_cannot_flood_the_queue_but_held_payments_always_alert():
    ledger = Ledger(rule_file("amount > 0"))
    assert sum(len(ledger.pay("ann", "Bob", 1)) for _ in range(HOURLY_MAX + 5)) == HOURLY_MAX
    assert ledger.pay("ann", "Bob", 1, went=PaymentResult.WAITS) == ["test"]
    assert ledger.pay("ann", "Bob", 1, HOUR_MS) == ["test"]


def test_simultaneous_payments_count_towards_a_hold_and_the_alert_explains_it():
    ledger = Ledger(rule_file("sent_24h > 250", fields='asset = "USD"\naction = "hold"'))
    in_flight = InFlightPayments(ledger.history, 60_000)
    asked = [ledger.payment("ann", "Bob", 100_00, digest_end=n) for n in (1, 2, 3)]
    assert [ledger.monitor.assess(each, in_flight)[1] for each in asked] == [False, False, True]
    # The held payment is ordered first, so the ledger's history alone would not match.
    assert ledger.pay("ann", "Bob", 100_00, digest_end=3, went=PaymentResult.WAITS) == ["test"]
    assert "300.00 USD" in ledger.alerts[0].details.reasons[0]


def test_an_alert_rule_and_another_banks_rule_hold_nothing():
    hold = 'asset = "USD"\naction = "hold"'
    ledger = Ledger(rule_file("amount > 0"), rule_file("amount > 0", fields=hold, bank=THEIRS))
    in_flight = InFlightPayments(ledger.history, 60_000)
    assert not ledger.monitor.assess(ledger.payment("ann", "Bob", 1), in_flight)[1]


@pytest.mark.parametrize(
    ("written", "threshold"),
    [
        ("amount>=2500", 2_500_00),
        ("Amount ≥ 2.500,00 USD", 2_500_00),
        ("amount => $2,500.00", 2_500_00),
        ("pair_age < 1.5 Days", 36 * HOUR_MS),
        ("pair_age < 36h", 36 * HOUR_MS),
        ("passed_on_7d >= 1,000%", 1_000),
    ],
)
def test_thresholds_are_written_in_human_units(written, threshold):
    assert parsed(rule_file(written)).rules[0].conditions[0].threshold == threshold


def test_a_file_saved_by_a_windows_editor_or_a_word_processor_has_the_same_rules():
    assert parse_rules(STARTER.replace("\n", "\r\n").encode("utf-16"), "", {}) == parsed(STARTER)
    assert parsed(STARTER.replace('"fan-in"', "“fan-in”")) == parsed(STARTER)
    assert parsed(STARTER.replace("bank = ", "bank =\u00a0")) == parsed(STARTER)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (rule_file("amount > 1", "pair_aeg < 3 days"), "line 7: unknown variable 'pair_aeg' (did you mean pair_age"),
        (rule_file("pair_age < 3"), "line 6: '3' is not a duration"),
        (rule_file("passed_on_24h > 0.8"), "line 6: '0.8' is not a whole percentage"),
        (rule_file("amount > 2,500"), "line 6: '2,500' may mean 2500 or 2.500: write 2500.00"),
        (rule_file("amount > 5 EUR"), "line 6: '5 EUR' includes the unit 'EUR'"),
        (rule_file("amount > 5", fields=""), "line 6: amount is an amount, so the rule needs exactly one asset"),
        (rule_file("amount != 5"), "line 6: unknown operator '!='"),
        (rule_file("amount > 5 and amount < 9"), "line 6: 'amount > 5 and amount < 9' combines"),
        (rule_file("amount > 9", "amount < 5"), "line 7: no value of amount meets its conditions"),
        (rule_file("amount > 9", "in_band_7d > 33"), "line 7: in_band_7d is measured only up to 33"),
        (rule_file("in_band_7d > 3"), "line 6: in_band_7d counts payments that meet"),
        (rule_file(), "line 5: when is an empty list"),
        (rule_file("payments_1h > 3", fields='direction = "incoming"'), "line 6: payments_1h is available only"),
        (rule_file("pair_age < 1 h", fields='acton = "hold"'), "line 4: unknown field 'acton' (did you mean action?)"),
        (rule_file("pair_age < 1 h", fields='customer = "persons"'), "line 4: customer cannot be 'persons' (did you mean person?)"),
        (rule_file("pair_age < 1 h", fields='action = "hold"\ndirection = "incoming"'), "line 4: an incoming payment cannot be held"),
        (rule_file("pair_age < 1 h", fields='enabled = "no"'), "line 4: enabled must be true or false"),
        (rule_file("amount > 1", "amount < 5").replace('1",', '1"'), "previous condition ends with a comma"),
        (rule_file("amount > 1").replace("[[rule]]", "[[rules]]"), "line 2: unknown setting or table 'rules' (did you mean rule?)"),
        (rule_file("amount > 1").replace("[[rule]]", "[rule]"), "line 2: start each rule with [[rule]]"),
        (STARTER.replace('"fan-in"', '"Structuring"'), "another rule is already named"),
        ("", "must start with your bank's number"),
        ("bank = 2\n" + "[[rule]]\n" * (RULES_MAX + 1), "the limit is 100"),
    ],
    ids=lambda each: each[-30:],
)  # fmt: skip
def test_a_mistake_is_refused_with_its_line_and_advice(text, error):
    with pytest.raises(RuleFileError) as refused:
        parsed(text)
    (message,) = refused.value.errors
    assert error in message


def test_all_mistakes_are_reported_at_once():
    with pytest.raises(RuleFileError) as refused:
        parsed(STARTER.replace('"pair_age', '"pair_aeg'))
    lines = [n for n, line in enumerate(STARTER.split("\n"), 1) if '"pair_age' in line]
    assert [each.split(": ")[1] for each in refused.value.errors] == [f"line {n}" for n in lines]
