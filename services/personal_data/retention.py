"""The legal retention period, counted in whole years from a data subject's latest record.

AMLR (EU) 2024/1624, Article 77: five years after the end of the business relationship. OFAC, 31 CFR
501.601: ten years.
"""

from datetime import UTC, date, datetime


def retention_end_date(last_ms: int, years: int) -> date:
    """Return the first day on which records may be erased, `years` after the time
    `last_activity_ms`.
    """
    last_date = datetime.fromtimestamp(last_ms / 1000, UTC).date()
    try:
        return last_date.replace(year=last_date.year + years)
    except ValueError:  # 29 February does not exist in that year
        return date(last_date.year + years, 3, 1)
