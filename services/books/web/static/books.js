/* Progressive enhancement: draws charts from their data tables, and keeps live refreshes from interrupting the user. */
(() => {
  "use strict";

  const css = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();
  const charts = new Set();

  /* Read a table's x values (in seconds), y values and cell text. Only the text is exact. */
  function figuresOf(table, from) {
    const rows = [...table.tBodies[0].rows];
    return {
      // Clamp earlier points to the start of the visible range.
      xs: rows.map((row) => Math.max(from, Number(row.querySelector("[data-x]").dataset.x) / 1000)),
      ys: rows.map((row) => Number(row.querySelector("[data-y]").dataset.y)),
      says: rows.map((row) => [...row.cells].map((cell) => cell.textContent.trim()).join(": ")),
    };
  }

  /* Return the y range. Bars start at zero. A balance far above zero would look flat, so its axis starts just below the minimum. */
  function heights(low, high, bars) {
    const room = (high - low || high || 1) * 0.15;
    return [bars || low < (high - low) * 2 ? Math.min(0, low) : low - room, high + room];
  }

  function draw(place) {
    const table = document.getElementById(place.dataset.chart);
    if (!table || !window.uPlot) return;
    const { xs, ys, says } = figuresOf(table, Number(place.dataset.from) / 1000);
    const said = place.nextElementSibling;
    const bars = place.dataset.form === "bars";
    const stroke = css("--ink");
    const axis = { stroke: css("--soft"), font: "12px IBM Plex Sans, sans-serif", ticks: { show: false } };
    const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 4 });
    const unseen = { show: false };
    // Each bar is as wide as the interval that it covers, regardless of the number of bars.
    const wide = { unit: 1, values: () => [Number(place.dataset.span) * 0.9] };
    const spans = { x0: { unit: 1, values: () => xs }, size: wide };
    const options = {
      width: place.clientWidth - 16,
      height: place.clientHeight,
      padding: [12, 18, 0, 0],
      legend: unseen,
      tzDate: (at) => uPlot.tzDate(new Date(at * 1e3), place.dataset.zone),
      cursor: { y: false, drag: { x: false, y: false } },
      scales: {
        x: { range: () => [Number(place.dataset.from) / 1000, Number(place.dataset.to) / 1000] },
        y: { range: (_, low, high) => heights(low, high, bars) },
      },
      axes: [
        { ...axis, grid: unseen, values: "{HH}:{mm}", size: 28, space: 60 },
        { ...axis, grid: { stroke: css("--line"), width: 1 }, size: 48, space: 36, values: (_, all) => all.map((each) => short.format(each)) },
      ],
      series: [
        {},
        {
          stroke,
          width: bars ? 0 : 1.75,
          fill: bars ? css("--edge") : css("--area"),
          paths: bars ? uPlot.paths.bars({ align: 1, disp: spans }) : uPlot.paths.stepped({ align: 1 }),
          points: unseen,
        },
      ],
      hooks: { setCursor: [(chart) => { said.textContent = chart.cursor.idx == null ? said.dataset.says : says[chart.cursor.idx]; }] },
    };
    place.replaceChildren();
    charts.add({ place, chart: new uPlot(options, [xs, ys], place) });
  }

  function drawAll() {
    for (const each of charts) each.chart.destroy();
    charts.clear();
    document.querySelectorAll("[data-chart]").forEach(draw);
  }

  function resize() {
    for (const { place, chart } of charts) chart.setSize({ width: place.clientWidth - 16, height: place.clientHeight });
  }

  /* The live region is not refreshed while it has the focus or contains selected text. */
  function isBusy() {
    const live = document.getElementById("live");
    const selected = getSelection();
    return Boolean(live) && (live.contains(document.activeElement) || (!selected.isCollapsed && live.contains(selected.anchorNode)));
  }

  function tellStale(isStale) {
    const words = document.querySelector("#as-of .stale");
    if (words) words.hidden = !isStale;
  }

  document.addEventListener("htmx:configRequest", (event) => { if (isBusy()) event.detail.headers["Books-Seen"] = "busy"; });
  document.addEventListener("htmx:beforeRequest", (event) => { if (document.hidden) event.preventDefault(); });
  document.addEventListener("htmx:responseError", () => tellStale(true));
  document.addEventListener("htmx:sendError", () => tellStale(true));
  document.addEventListener("htmx:oobAfterSwap", drawAll);
  document.addEventListener("click", async (event) => {
    const button = event.target.closest("[data-copy]");
    if (!button) return;
    await navigator.clipboard.writeText(button.dataset.copy);
    button.textContent = "Copied";
  });
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", drawAll);
  addEventListener("resize", resize);
  document.fonts.ready.then(drawAll);
})();
