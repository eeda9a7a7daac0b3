"""A blind test set for fraud detection: one synthetic month of payments in USD.

The generator was written from general knowledge of retail banking and fraud typologies, without
knowledge of the features that the fraud model uses. The data is model-labelled: a language model
wrote the scenarios, and each label records which scenario produced the payment. Rates and amounts
are plausible assumptions, not measurements from a bank.

No fraud model may be trained or tuned on this data, with any seed or scale. That includes choosing
its features, hyperparameters and thresholds. Use it only to report a finished model's results.

It is not a blind test of the starter monitoring rules. Two of them, `fan-in` and `dormant-account`,
were adjusted after a first run on this month.

The default town has about 2,000 accounts at four banks. Sixty days of history without fraud precede
the 30-day test month, which has about 50,000 payments, 0.6 % of them fraudulent. Replay the history
to build each account's state, then evaluate on the test month only.

The data set is frozen: a test pins the SHA-256 of its CSV. A different scenario belongs in a new
data set, because a change here makes earlier results incomparable.
"""

from tallystick.services.fraud.reference_month.csv_export import write_csv
from tallystick.services.fraud.reference_month.generator import DEFAULT_SEED, generate_month
from tallystick.services.fraud.reference_month.records import Account, Month, Payment

__all__ = ["DEFAULT_SEED", "Account", "Month", "Payment", "generate_month", "write_csv"]
