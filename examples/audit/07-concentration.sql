-- How concentrated are payments?
--
-- The Herfindahl-Hirschman index (HHI) is 10,000 if one bank sends all interbank value.
WITH shares AS (
    SELECT asset,
        100 * sum(moved_minor) / sum(sum(moved_minor)) OVER (PARTITION BY asset) AS percent,
        row_number() OVER (PARTITION BY asset ORDER BY sum(moved_minor) DESC) AS place
    FROM payments
    WHERE status = 'settled' AND payer_bank <> payee_bank
    GROUP BY asset, payer_bank
)
SELECT asset, round(sum(percent * percent))::INTEGER AS hhi,
    round(max(percent), 1) AS largest_percent,
    round(sum(percent) FILTER (place <= 5), 1) AS top_five_percent
FROM shares
GROUP BY asset ORDER BY asset;
