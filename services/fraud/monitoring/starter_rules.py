"""The commented rule file that `tallystick bank setup` writes.

Its amounts are fractions of the legal reporting threshold, so it suits any currency.
"""

from typing import Final

from tallystick.services.fraud.monitoring.quantities import Asset, Unit, format_quantity

_TEMPLATE: Final = """\
# Monitoring rules. Keep this file confidential: a customer who knows a threshold can avoid it.
#
# A rule matches a payment in its scope when all conditions in `when` are true. These thresholds
# are starting points. Test them on your own payments before you propose the file:
#
#     tallystick fraud rules variables        lists what a condition can test
#     tallystick fraud rules backtest FILE    shows what the rules would have flagged

bank = {bank}

# Scam victims and hijacked accounts pay large sums to a payee that they have only just added.
[[rule]]
name = "large-payment-to-new-payee"
description = "A large sum goes to a payee that the customer first paid in the last three days."
direction = "outgoing"
customer = ["person", "unknown"]
asset = "{asset}"
action = "alert"                   # "hold" also stops the payment for manual review
when = [
  "amount >= {percent[25]}",
  "pair_age < 3 days",
  "history_length >= 14 days",     # in a shorter history, every payee looks new
]

# A money mule collects payments from strangers. So does every shop, which is why this rule applies
# only to accounts that are known to belong to a person.
[[rule]]
name = "fan-in"
description = "A personal account receives money from several new payers within a day."
direction = "incoming"
customer = "person"
asset = "{asset}"
when = [
  "pair_age < 1 day",
  "received_24h >= {percent[10]}",
  "new_payers_24h >= 3",
]

# A mule forwards money soon after it arrives. The conditions on new payers and payees exclude a
# salary that is spent on rent.
[[rule]]
name = "pass-through"
description = "Most of a large inflow leaves the account within a day."
direction = "outgoing"
customer = ["person", "unknown"]
asset = "{asset}"
when = [
  "amount >= {percent[5]}",
  "pair_age < 7 days",
  "received_24h >= {percent[10]}",
  "passed_on_24h >= 80 %",
  "new_payers_24h >= 1",
]

# Structuring splits a sum to stay below a reporting threshold. `in_band_7d` counts the customer's
# payments that meet this rule's conditions on `amount`. Copy the rule with direction = "incoming"
# to monitor deposits too.
[[rule]]
name = "structuring"
description = "Repeated payments just below the legal reporting threshold."
direction = "outgoing"
asset = "{asset}"
when = [
  "amount >= {percent[80]}",
  "amount < {percent[100]}",
  "in_band_7d >= 3",
]

# Unused accounts are sold or taken over. `dormancy` keeps its value for a week after the account
# wakes up, so a small test payment does not reset it.
[[rule]]
name = "dormant-account"
description = "An account sends a large sum after a long period without payments."
direction = "outgoing"
asset = "{asset}"
when = [
  "amount >= {percent[10]}",
  "dormancy >= 45 days",
]
"""


def render_starter_rules(bank: int, asset: Asset, threshold_minor: int) -> str:
    """Return the five starter rules for a bank, scaled to the asset's legal threshold."""
    amounts_by_percent = [
        format_quantity(threshold_minor * share // 100, Unit.AMOUNT, asset) for share in range(101)
    ]
    return _TEMPLATE.format(bank=bank, asset=asset.code, percent=amounts_by_percent)
