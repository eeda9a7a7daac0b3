/* Progressive enhancement: draws charts from their data tables, keeps the main buttons in view, and keeps live refreshes from interrupting the user. */
(() => {
  "use strict";

  const getCssVariable = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();
  const charts = new Set();

  /* Read a table's x values (in seconds), y values and cell text. Only the text is exact. */
  function readTableData(table, rangeStart) {
    const rows = [...table.tBodies[0].rows];
    return {
      // Clamp earlier points to the start of the visible range.
      xs: rows.map((row) => Math.max(rangeStart, Number(row.querySelector("[data-x]").dataset.x) / 1000)),
      ys: rows.map((row) => Number(row.querySelector("[data-y]").dataset.y)),
      labels: rows.map((row) => [...row.cells].map((cell) => cell.textContent.trim()).join(": ")),
    };
  }

  /* Return the y range. Bars start at zero. A balance far above zero would look flat, so its axis starts just below the minimum. */
  function computeYRange(min, max, isBarChart) {
    const padding = (max - min || max || 1) * 0.15;
    return [isBarChart || min < (max - min) * 2 ? Math.min(0, min) : min - padding, max + padding];
  }

  function drawChart(container) {
    const table = document.getElementById(container.dataset.chart);
    if (!table || !window.uPlot) return;
    const { xs, ys, labels } = readTableData(table, Number(container.dataset.from) / 1000);
    const caption = container.nextElementSibling;
    const isBarChart = container.dataset.form === "bars";
    const stroke = getCssVariable("--ink");
    const axis = { stroke: getCssVariable("--soft"), font: "12px IBM Plex Sans, sans-serif", ticks: { show: false } };
    const compactFormat = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 4 });
    const hidden = { show: false };
    // Each bar is as wide as the interval that it covers, regardless of the number of bars.
    const barWidth = { unit: 1, values: () => [Number(container.dataset.span) * 0.9] };
    const barLayout = { x0: { unit: 1, values: () => xs }, size: barWidth };
    const options = {
      width: container.clientWidth - 16,
      height: container.clientHeight,
      padding: [12, 18, 0, 0],
      legend: hidden,
      tzDate: (seconds) => uPlot.tzDate(new Date(seconds * 1e3), container.dataset.zone),
      cursor: { y: false, drag: { x: false, y: false } },
      scales: {
        x: { range: () => [Number(container.dataset.from) / 1000, Number(container.dataset.to) / 1000] },
        y: { range: (_, min, max) => computeYRange(min, max, isBarChart) },
      },
      axes: [
        { ...axis, grid: hidden, values: "{HH}:{mm}", size: 28, space: 60 },
        {
          ...axis,
          grid: { stroke: getCssVariable("--line"), width: 1 },
          size: 48,
          space: 36,
          values: (_, ticks) => ticks.map((tick) => compactFormat.format(tick)),
        },
      ],
      series: [
        {},
        {
          stroke,
          width: isBarChart ? 0 : 1.75,
          fill: isBarChart ? getCssVariable("--edge") : getCssVariable("--area"),
          paths: isBarChart ? uPlot.paths.bars({ align: 1, disp: barLayout }) : uPlot.paths.stepped({ align: 1 }),
          points: hidden,
        },
      ],
      hooks: {
        setCursor: [
          (chart) => {
            caption.textContent = chart.cursor.idx == null ? caption.dataset.says : labels[chart.cursor.idx];
          },
        ],
      },
    };
    container.replaceChildren();
    charts.add({ container, chart: new uPlot(options, [xs, ys], container) });
  }

  function drawAllCharts() {
    for (const entry of charts) entry.chart.destroy();
    charts.clear();
    document.querySelectorAll("[data-chart]").forEach(drawChart);
  }

  function resizeCharts() {
    for (const { container, chart } of charts)
      chart.setSize({ width: container.clientWidth - 16, height: container.clientHeight });
  }

  /* The live region is not refreshed while it has the focus or contains selected text. */
  function isUserInteracting() {
    const liveRegion = document.getElementById("live");
    const selection = getSelection();
    return (
      Boolean(liveRegion) &&
      (liveRegion.contains(document.activeElement) ||
        (!selection.isCollapsed && liveRegion.contains(selection.anchorNode)))
    );
  }

  function setStaleNotice(isStale) {
    const notice = document.querySelector("#as-of .stale");
    if (notice) notice.hidden = !isStale;
  }

  /* With several candidates, the user could not tell which form a docked button belongs to. */
  function dockMainAction() {
    const [action, other] = document.querySelectorAll(".main-action");
    if (!action || other) return;
    const { bottom, height } = action.getBoundingClientRect();
    const isBelowWindow = Math.floor(bottom) > innerHeight;
    action.style.height = isBelowWindow ? `${height}px` : "";
    action.classList.toggle("docked", isBelowWindow);
  }

  function startPage() {
    dockMainAction();
    const notice = document.querySelector("[data-waiting]");
    if (notice) import("/static/waiting.js").then(({ watch }) => watch(notice));
  }

  startPage();
  document.addEventListener("page-replaced", startPage);
  for (const name of ["scroll", "resize"]) addEventListener(name, dockMainAction);
  new ResizeObserver(() => requestAnimationFrame(dockMainAction)).observe(document.body);

  document.addEventListener("htmx:configRequest", (event) => {
    if (isUserInteracting()) event.detail.headers["Books-Seen"] = "busy";
  });
  document.addEventListener("htmx:beforeRequest", (event) => {
    if (document.hidden) event.preventDefault();
  });
  /* A refresh that finds the session ended redirects, which would cancel the rest of a sign-out. */
  let isSigningOut = false;
  document.addEventListener("submit", (event) => {
    isSigningOut = event.target.getAttribute("action") === "/sign-out";
  });
  addEventListener("pageshow", () => (isSigningOut = false));
  document.addEventListener("htmx:beforeOnLoad", (event) => {
    if (isSigningOut && event.detail.xhr.status === 401) event.preventDefault();
  });
  document.addEventListener("htmx:responseError", () => setStaleNotice(true));
  document.addEventListener("htmx:sendError", () => setStaleNotice(true));
  document.addEventListener("htmx:oobAfterSwap", drawAllCharts);
  document.addEventListener("page-replaced", drawAllCharts);
  document.addEventListener("click", async (event) => {
    const button = event.target.closest("[data-copy]");
    if (!button) return;
    await navigator.clipboard.writeText(button.dataset.copy);
    button.textContent = "Copied";
  });
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", drawAllCharts);
  addEventListener("resize", resizeCharts);
  document.fonts.ready.then(drawAllCharts);
})();
