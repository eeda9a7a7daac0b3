"""How long the law wants records about somebody kept: counted in whole years from the last thing that is known about him.

AMLR (EU) 2024/1624, article 77: five years after the end of the business relationship. OFAC, 31 CFR 501.601: ten years.
"""

from datetime import UTC, date, datetime


def kept_until(last_ms: int, years: int) -> date:
    """The first day on which records may go."""
    last = datetime.fromtimestamp(last_ms / 1000, UTC).date()
    try:
        return last.replace(year=last.year + years)
    except ValueError:  # from 29 February on
        return date(last.year + years, 3, 1)
