// Time series plots. The legend shows the values under the cursor, or else the latest ones.

import { card } from "./components.js";
import { h } from "./dom.js";

/**
 * @typedef {{label: string, tone: string, value: (sample: TrafficSample) => number | null}} Series
 * @typedef {object} Plot
 * @property {string} title
 * @property {Series[]} series
 * @property {(value: number) => string} format
 * @property {string} [missing] What the legend shows for a missing value.
 * @typedef {object} Timeline What the plots of a page share.
 * @property {{at: number, sample?: TrafficSample}[]} slots Every interval, even an empty one.
 * @property {number | null} cursor An index into `slots`.
 * @property {(index: number | null) => void} moveCursor
 */

const HEIGHT = 100;

/** @type {(stats: Stats, windowSeconds: number) => Timeline["slots"]} */
export function slotsOf({ samples, interval_ms, now }, windowSeconds) {
  const byTime = new Map(samples.map((sample) => [Date.parse(sample.at), sample]));
  const end = Date.parse(samples.at(-1)?.at ?? now);
  const length = (windowSeconds * 1000) / interval_ms;
  return Array.from({ length }, (_, index) => {
    const at = end - (length - 1 - index) * interval_ms;
    return { at, sample: byTime.get(at) };
  });
}

/** @type {(timeline: Timeline, plot: Plot) => Element} */
export function chart(timeline, { title, series, format, missing = "–" }) {
  const { slots, cursor } = timeline;
  const last = slots.length - 1;
  const values = series.map(({ value }) =>
    slots.map(({ sample }) => (sample ? value(sample) : null)),
  );
  const known = values.flat().filter((value) => value !== null);
  const top = axisTop(Math.max(0, ...known));
  const readings = values
    .map((line) => line[cursor ?? last])
    .map((it) => (it === null ? missing : format(it)));
  const time = `${clock(slots[cursor ?? last].at)} UTC`;
  const legend = series.map(({ label, tone }, i) =>
    h(`span.key.${tone}`, {}, label, h("strong", {}, readings[i])),
  );
  const summary = [time, ...series.map(({ label }, i) => `${label} ${readings[i]}`)].join(", ");
  const drawing = h(
    "svg",
    { viewBox: `0 0 ${last} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
    h("path.grid", { d: [0, HEIGHT / 2, HEIGHT].map((y) => `M0 ${y}H${last}`).join("") }),
    series.map(({ tone }, i) => paths(values[i], top, tone)).reverse(),
    cursor !== null && h("path.cursor", { d: `M${cursor} 0V${HEIGHT}` }),
  );
  const yLabels = [top, top / 2, 0].map((value) => h("span", {}, format(value)));
  const xLabels = [0, last >> 1, last].map((index) =>
    h("span", {}, `${clock(slots[index].at).slice(0, 5)} UTC`),
  );
  return card(
    title,
    h("small", {}, time),
    h(
      "div.chart",
      {},
      h("div.y-axis", { "aria-hidden": "true" }, yLabels),
      h(
        "div.plot",
        { ...cursorControl(timeline), "aria-label": title, "aria-valuetext": summary },
        drawing,
        known.length === 0 && h("span.muted", {}, "No data in this period"),
      ),
      h("div.x-axis", { "aria-hidden": "true" }, xLabels),
    ),
    h("div.legend", {}, legend),
  );
}

/** @param {Timeline} timeline */
function cursorControl({ slots, cursor, moveCursor }) {
  const last = slots.length - 1;
  /** @param {number} index */
  const move = (index) => moveCursor(Math.max(0, Math.min(last, Math.round(index))));
  return {
    role: "slider",
    tabindex: 0,
    "aria-valuemax": last,
    "aria-valuenow": cursor ?? last,
    onblur: () => moveCursor(null),
    onpointerleave: () => moveCursor(null),
    /** @param {PointerEvent & {currentTarget: Element}} event */
    onpointermove(event) {
      const { left, width } = event.currentTarget.getBoundingClientRect();
      move(((event.clientX - left) / width) * last);
    },
    /** @param {KeyboardEvent} event */
    onkeydown(event) {
      const step = { ArrowLeft: -1, ArrowRight: 1, Home: -last, End: last }[event.key];
      if (!step) return;
      event.preventDefault();
      move((cursor ?? last) + step);
    },
  };
}

/**
 * Draws a line and the area under it. Missing values leave a gap.
 * @type {(values: (number | null)[], top: number, tone: string) => Element[]}
 */
function paths(values, top, tone) {
  let [line, area] = ["", ""];
  values.forEach((value, x) => {
    if (value === null) return;
    const point = `${x} ${(HEIGHT * (1 - value / top)).toFixed(1)}`;
    const [starts, ends] = [values[x - 1] == null, values[x + 1] == null];
    line += starts ? `M${point}h0.01` : `L${point}`;
    area += `${starts ? `M${x} ${HEIGHT}` : ""}L${point}${ends ? `V${HEIGHT}z` : ""}`;
  });
  return [h(`path.area.${tone}`, { d: area }), h(`path.line.${tone}`, { d: line })];
}

/** @param {number} max */
function axisTop(max) {
  const magnitude = 10 ** Math.floor(Math.log10(Math.max(max, 1)));
  return (
    magnitude *
    ((magnitude > 1 ? [1.6, 2, 3, 4, 6, 8] : [2, 4, 6, 8]).find(
      (step) => step * magnitude >= max,
    ) ?? 10)
  );
}

/** @param {number} at */
const clock = (at) => new Date(at).toISOString().slice(11, 19);
