-- Which banks hold the money?
--
-- The balances of each asset add up to assets.supply_minor.
SELECT asset, bank, sum(available_minor) AS available_minor, sum(reserved_minor) AS reserved_minor
FROM balances
WHERE day = (SELECT max(day) FROM assets)
GROUP BY ALL ORDER BY ALL;
