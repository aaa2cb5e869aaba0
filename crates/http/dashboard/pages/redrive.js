// Redrives dead letters: the rows shown, a single one, or all of a reason and a work group.

import { get, pathOf, query, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, plural, shortName } from "../lib/format.js";
import { messageGap } from "../lib/gaps.js";
import { confirm, field, fieldRow, loadThenOpen, openDialog } from "../ui/dialog.js";
import { recordKey } from "../ui/record.js";
import { notice } from "../ui/widgets.js";

/** @typedef {{ reason?: string, group?: string, max: number }} Selection */
/** @typedef {{ letters: Api.Message[], isLowerBound?: boolean, selection: Selection }} Plan */

const MAX_COUNTED = 1000;
const MAX_REDRIVEN = 100_000;
/** @type {[string, string][]} */
const REASONS = ["", "rejected", "max_attempts", "expired", "malformed", "overflow"].map((one) => [one, one || "Any"]);

/** @param {Api.Message} letter @param {string} name */
export const deadHeader = (letter, name) =>
  letter.headers.find((one) => one.name === `lockgate-dead-${name}`)?.value ?? undefined;

/** Work groups can have different dead-letter topics, whose offsets overlap. @param {Api.Message} letter */
const identify = (letter) => `${letter.topic} ${recordKey(letter)}`;

/** The dead letters that the broker moves for a selection. @param {Api.Message[]} letters @param {Selection} selection */
const select = (letters, { reason, group, max }) =>
  letters
    .filter((one) => one.state !== "leased")
    .filter((one) => !reason || deadHeader(one, "reason") === reason)
    .filter((one) => !group || deadHeader(one, "group") === group)
    .slice(0, max);

/** @param {Api.Message[]} letters */
const byPosition = (letters) => ({
  messages: letters.map(({ topic, partition, offset }) => ({ topic, partition, offset })),
});

/** @param {string} topic @param {object} selection @param {() => void} onChange */
async function move(topic, selection, onChange) {
  const { redriven, skipped } = await send("POST", `${pathOf("topics", topic)}/dead-letters/redrive`, selection);
  onChange();
  return `Redrove ${plural(redriven, "message")}${skipped ? `; skipped ${count(skipped)}` : ""}`;
}

/** @param {string} topic @param {Api.Message} letter @param {() => void} onChange */
export const redriveOne = (topic, letter, onChange) =>
  confirm({
    title: `Redrive dead letter ${recordKey(letter)}?`,
    text: `It returns to the work group of ${shortName(topic)} in which it died, with a fresh attempt count.`,
    submit: "Redrive",
    action: () => move(topic, byPosition([letter]), onChange),
  });

/**
 * @param {Api.Message[]} shown
 * @param {Api.Messages} all
 * @param {import("../ui/dialog.js").Values} values
 * @returns {Plan}
 */
function plan(shown, all, { reason, group = "", max, hidden }) {
  const only = { reason: reason || undefined, group: group.trim() || undefined, max: Number(max) || MAX_REDRIVEN };
  const letters = select(hidden ? all.items : shown, only);
  // A selection without positions would also move the letters of a partition that has returned since the preview.
  const isOpenEnded = hidden && all.more && !messageGap(all);
  if (isOpenEnded && letters.length < only.max) return { letters, isLowerBound: true, selection: only };
  return { letters, selection: { max: letters.length } };
}

/** @param {Plan} plan @param {string} topic */
function summary({ letters, isLowerBound, selection }, topic) {
  const amount = `${isLowerBound ? `${count(letters.length)} to ` : ""}${plural(selection.max, "dead letter")}`;
  const effect = `Each returns to the work group of ${shortName(topic)} in which it died, with a fresh attempt count.`;
  return h("p", "This redrives ", h("strong", amount), `. ${effect}`);
}

/** @param {string} topic @param {Api.Message[]} rows Those that match the filter. @param {() => void} onChange */
export function redrive(topic, rows, onChange) {
  const path = `${pathOf("topics", topic)}/dead-letters`;
  /** @returns {Promise<Api.Messages>} */
  const list = () => get(path + query({ limit: MAX_COUNTED, max_value_bytes: 0, partial: "true" }));
  return loadThenOpen(list, (all) => {
    const keys = new Set(rows.map(identify));
    const shown = all.items.filter((one) => keys.has(identify(one)));
    const gap = messageGap(all);
    const total = `${count(all.items.length)}${all.more || gap ? " or more" : ""}`;
    openDialog({
      title: "Redrive dead letters",
      submit: "Redrive",
      content: (values) => [
        summary(plan(shown, all, values), topic),
        gap && notice("warn", `This leaves out an unknown number of dead letters: ${gap}.`),
        (all.more || shown.length < all.items.length) &&
          field("hidden", `Include hidden ones: the list shows ${count(shown.length)} of ${total}`, {
            type: "checkbox",
          }),
        fieldRow(
          field("reason", "Reason", { choices: REASONS }),
          field("group", "Work group", { placeholder: "any" }),
          field("max", "At most", { type: "number", min: 1, max: MAX_REDRIVEN }),
        ),
      ],
      action: async (values) => {
        const { letters, isLowerBound, selection } = plan(shown, all, values);
        if (!selection.max) throw new Error("nothing was redriven; change the selection");
        return move(topic, isLowerBound ? selection : byPosition(letters), onChange);
      },
    });
  });
}
