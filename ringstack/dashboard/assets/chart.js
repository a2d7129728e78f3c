// Time-series charts: a time axis in the viewer's time zone, and values on hover, touch and keyboard focus.
const MINUTE_MS = 60_000, DAY_MINUTES = 1440, TICK_PX_MIN = 56, LABEL_HALF_PX = 16;
const TICK_MINUTES = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720, ...[1, 2, 7, 14, 28, 91, 364].map((days) => days * DAY_MINUTES)];
const CLOCK = { hour: "2-digit", minute: "2-digit", hourCycle: "h23" }, DAY = { day: "numeric", month: "short" };

const svgElement = (name, attributes) => {
  const element = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  return element;
};
const htmlElement = (name, ...children) => {
  const element = document.createElement(name);
  element.append(...children);
  return element;
};

const drawTimeAxis = (plot, startMs, endMs) => {
  const ticksMax = Math.min(12, plot.clientWidth / TICK_PX_MIN), start = new Date(startMs), elements = [];
  const step = TICK_MINUTES.find((minutes) => (endMs - startMs) / MINUTE_MS / minutes <= ticksMax) ?? TICK_MINUTES.at(-1);
  // Counting wall-clock minutes from midnight keeps the ticks round across a daylight saving change.
  for (let minutes = 0; ; minutes += step) {
    const time = new Date(start.getFullYear(), start.getMonth(), start.getDate(), 0, minutes);
    if (time > endMs) break;
    if (time < startMs) continue;
    const share = (time - startMs) / (endMs - startMs), x = `${100 * share}%`;
    const label = svgElement("text", { x, y: "100%", dy: 18 });
    label.textContent = time.toLocaleString([], minutes % DAY_MINUTES ? CLOCK : DAY);
    elements.push(svgElement("line", { x1: x, x2: x, y2: "100%" }));
    if ((1 - share) * plot.clientWidth >= LABEL_HALF_PX) elements.push(label);
  }
  plot.querySelector(".time-axis").replaceChildren(...elements);
};

// Return a curve's name, class and points by x. The line has one "x y" pair for each value.
const readCurve = (group) => {
  const values = group.dataset.values.split("|"), pairs = group.querySelector(".line").getAttribute("d").split(/[ML]/).slice(1);
  const points = pairs.map((pair, index) => {
    const [x, y] = pair.split(" ").map(Number);
    return [x, { y, value: values[index] }];
  });
  return { name: group.dataset.name, cssClass: group.getAttribute("class"), points: new Map(points) };
};

const enhance = (chart) => {
  const plot = chart.querySelector(".plot"), { width, height } = plot.querySelector(".curves").viewBox.baseVal;
  const timeAt = (x) => Math.round(Number(chart.dataset.start) + x * chart.dataset.step) * 1000;
  const curves = [...plot.querySelectorAll("[data-values]")].reverse().map(readCurve);
  const positions = [...new Set(curves.flatMap((curve) => [...curve.points.keys()]))].sort((a, b) => a - b);
  const cursor = svgElement("g", { class: "cursor" }), tooltip = htmlElement("div");
  let selected = positions.length - 1;

  const select = (index) => {
    selected = Math.max(0, Math.min(index, positions.length - 1));
    const position = positions[selected], x = `${100 * position / width}%`;
    const time = new Date(timeAt(position)).toLocaleString([], { ...DAY, ...CLOCK });
    const present = curves.filter((curve) => curve.points.has(position)).map((curve) => ({ ...curve, ...curve.points.get(position) }));
    cursor.replaceChildren(svgElement("line", { x1: x, x2: x, y2: "100%" }),
      ...present.map(({ cssClass, y }) => svgElement("circle", { class: cssClass, cx: x, cy: `${100 * y / height}%`, r: 4 })));
    tooltip.replaceChildren(htmlElement("p", time), ...present.map(({ cssClass, name, value }) =>
      htmlElement("p", chart.querySelector(`.sample.${cssClass}`).cloneNode(true), `${name} `, htmlElement("b", value))));
    plot.setAttribute("aria-valuenow", selected);
    plot.setAttribute("aria-valuetext", `${time}: ${present.map(({ name, value }) => `${name} ${value}`).join(", ")}`);
  };
  const show = (index) => {
    select(index);
    plot.classList.add("active");
    const cursorPx = plot.clientWidth * positions[selected] / width;
    const leftPx = cursorPx > plot.clientWidth / 2 ? cursorPx - tooltip.offsetWidth - 12 : cursorPx + 12;
    tooltip.style.left = `${Math.max(-40, Math.min(leftPx, plot.clientWidth - tooltip.offsetWidth))}px`;
  };
  const hide = () => plot.classList.remove("active");
  const showNearest = (event) => {
    const x = width * (event.clientX - plot.getBoundingClientRect().left) / plot.clientWidth;
    const distances = positions.map((position) => Math.abs(position - x));
    show(distances.indexOf(Math.min(...distances)));
  };

  tooltip.className = "tooltip";
  plot.firstElementChild.append(cursor);
  plot.append(tooltip);
  // As a slider, the plot receives arrow keys from screen readers, which then announce the values.
  for (const [name, value] of Object.entries({ role: "slider", tabindex: 0, "aria-valuemin": 0, "aria-valuemax": selected })) plot.setAttribute(name, value);
  select(selected);
  plot.addEventListener("pointerdown", showNearest);
  plot.addEventListener("pointermove", showNearest);
  plot.addEventListener("pointerleave", (event) => { if (event.pointerType !== "touch") hide(); }); // a tap keeps the values until the next tap
  plot.addEventListener("pointercancel", hide);
  plot.addEventListener("focus", () => show(selected));
  plot.addEventListener("blur", hide);
  plot.addEventListener("keydown", (event) => {
    if (event.key === "Escape") hide();
    const move = { ArrowLeft: -1, ArrowDown: -1, ArrowRight: 1, ArrowUp: 1, PageDown: -10, PageUp: 10, Home: -Infinity, End: Infinity }[event.key];
    if (!move || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    show(selected + move);
  });
  const zone = new Intl.DateTimeFormat([], { timeZoneName: "short" }).formatToParts().find((part) => part.type === "timeZoneName");
  chart.querySelector(".zone").textContent = `Times in ${zone.value}`;
  new ResizeObserver(() => drawTimeAxis(plot, timeAt(0), timeAt(width))).observe(plot);
};

// Live sections are replaced while the page is open, so charts can appear at any time.
const enhanceNewCharts = () => document.querySelectorAll(".chart:has(.plot[role=img])").forEach(enhance);
new MutationObserver(enhanceNewCharts).observe(document.querySelector("main"), { childList: true, subtree: true });
enhanceNewCharts();

// The overview loads its charts from another page, so that slow telemetry cannot delay it.
const embedded = document.querySelector("[data-charts]");
const loadCharts = async () => {
  if (document.hidden && embedded.querySelector(".charts") || embedded.querySelector(".plot.active")) return;
  const response = await fetch(`${embedded.dataset.charts}?shown_in=${document.body.dataset.mark}`).catch(() => null);
  const html = response?.ok ? await response.text().catch(() => "") : "";
  const charts = new DOMParser().parseFromString(html, "text/html").querySelector(".charts"), notice = htmlElement("p", "The charts could not be loaded.");
  notice.className = "no-chart";
  if (!embedded.contains(document.activeElement)) embedded.replaceChildren(charts ?? notice);
};
if (embedded) {
  const main = document.querySelector("main");
  // A refreshed live section contains an empty placeholder again.
  new MutationObserver(() => { if (!embedded.isConnected) main.querySelector("[data-charts]")?.replaceWith(embedded); }).observe(main, { childList: true });
  loadCharts();
  setInterval(loadCharts, MINUTE_MS);
}
