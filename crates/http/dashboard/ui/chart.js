// A line chart of recent samples. The plot stretches to its container, and the labels are ordinary text.

import { h } from "../lib/dom.js";
import { atLeast, clock } from "../lib/format.js";

/** @template Sample @typedef {[label: string, value: (sample: Sample) => number | undefined]} Series */

const MIN_SPAN_MS = 30_000;
/** Samples are not connected if they are further apart than this, and than twice their period. */
const GAP_MS = 16_000;

/** The next round number of at least this value. @param {number} value @param {number} base 1000 or 1024. */
function roundUp(value, base) {
  const unit = base ** Math.max(0, Math.floor(Math.log(value) / Math.log(base)));
  const power = unit * 10 ** Math.floor(Math.log10(value / unit));
  return ([1, 2, 3, 4, 6, 8].find((step) => step * power >= value) ?? 10) * power;
}

/**
 * The values of a partial sample are lower bounds. They are drawn dashed, and zero is left out as unknown.
 * @template {{ time: number, isPartial?: boolean }} [Sample=import("../lib/traffic.js").Sample]
 * @param {string} title
 * @param {Series<Sample>[]} series
 * @param {(value: number | null | undefined) => string} format
 * @param {number} [base] The ratio between the format's units.
 */
export function chart(title, series, format, base = 1000) {
  /** The pointer's position, from 0 to 1. @type {number | undefined} */
  let pointer;
  const onpointerleave = () => (pointer = undefined);
  /** @param {PointerEvent} event */
  const onpointermove = (event) => {
    const { left, width } = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
    pointer = (event.clientX - left) / width;
  };

  return (/** @type {Sample[]} */ samples, note = "") => {
    const end = samples.at(-1)?.time ?? Date.now();
    const span = Math.max(MIN_SPAN_MS, end - (samples[0]?.time ?? end));
    const highest = Math.max(0, ...series.flatMap(([, value]) => samples.map((sample) => value(sample) ?? 0)));
    const top = roundUp(highest * 1.05 || 2, base);
    const x = (/** @type {Sample} */ sample) => 100 - ((end - sample.time) / span) * 100;
    const distance = (/** @type {Sample} */ sample) => Math.abs(x(sample) - (pointer ?? 1) * 100);
    const [chosen] = samples.toSorted((a, b) => distance(a) - distance(b));
    const isPointing = pointer !== undefined && chosen !== undefined;
    const figure = (/** @type {Series<Sample>[1]} */ value) =>
      atLeast(chosen && value(chosen), Boolean(chosen?.isPartial), format);

    return h(
      "section.card.chart",
      { "aria-label": title },
      h("header", h("h2", title), h("span.muted", isPointing ? clock(chosen.time) : note)),
      h(
        "div.legend",
        series.map(([label, value], at) =>
          h("span", { class: `series-${at}` }, `${label} `, h("strong", figure(value))),
        ),
      ),
      h(
        "div.plot",
        h(
          "div.y-axis",
          [top, top / 2, 0].map((value) => h("span", format(value))),
        ),
        h(
          "svg",
          { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true", onpointermove, onpointerleave },
          h("path.grid", { d: "M0 0H100M0 50H100M0 100H100" }),
          series.map(([, value], at) =>
            curves(samples, value, x, top).map(({ line, area, isPartial }) => [
              !isPartial && h("path.area", { class: `series-${at}`, d: area }),
              h(isPartial ? "path.curve.partial" : "path.curve", { class: `series-${at}`, d: line }),
            ]),
          ),
          isPointing && h("line.cursor", { x1: x(chosen), x2: x(chosen), y1: 0, y2: 100 }),
        ),
        h("div.x-axis", h("span", clock(end - span)), h("span", clock(end))),
      ),
    );
  };
}

/**
 * The SVG paths of each unbroken run of values. A sample's period defaults to the shortest distance between two.
 * @template {{ time: number, isPartial?: boolean, periodMs?: number }} Sample
 * @param {Sample[]} samples @param {Series<Sample>[1]} value @param {(sample: Sample) => number} x @param {number} top
 */
function curves(samples, value, x, top) {
  /** @type {Sample[][]} */
  const runs = [];
  const shortestMs = Math.min(...samples.slice(1).map(({ time }, at) => time - samples[at].time));
  const gapAfter = (/** @type {Sample} */ { periodMs = shortestMs }) => Math.max(GAP_MS, 2 * periodMs);
  const isKnown = (/** @type {Sample} */ sample) =>
    sample.isPartial ? Boolean(value(sample)) : value(sample) !== undefined;
  samples.forEach((sample, at) => {
    if (!isKnown(sample)) return;
    const previous = samples[at - 1];
    const continues = previous && isKnown(previous) && previous.isPartial === sample.isPartial;
    if (!continues || sample.time - previous.time > gapAfter(previous)) runs.push([]);
    runs.at(-1)?.push(sample);
  });
  return runs.map((run) => {
    const points = run.map(
      (sample) => `${x(sample).toFixed(2)} ${(100 - ((value(sample) ?? 0) / top) * 100).toFixed(2)}`,
    );
    // The empty last segment makes a single sample a dot.
    const line = `M${points.join("L")}h0`;
    return { line, area: `${line}V100H${x(run[0]).toFixed(2)}Z`, isPartial: run[0].isPartial };
  });
}
