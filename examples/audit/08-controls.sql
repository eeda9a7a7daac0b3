-- Which controls reported, held or rejected payments?
SELECT bank, side, source, measure, action, count(DISTINCT digest) AS payments
FROM findings
GROUP BY ALL ORDER BY ALL;
