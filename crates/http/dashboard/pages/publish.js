// The form that publishes one record.

import { pathOf, send } from "../lib/api.js";
import { isCompacted } from "../lib/compaction.js";
import { pairs, shortName } from "../lib/format.js";
import { field, fieldRow, openDialog } from "../ui/dialog.js";

/** @type {[string, string][]} */
export const FORMATS = [
  ["text", "Text"],
  ["json", "JSON"],
  ["base64", "Base64"],
];

/** @param {import("../ui/dialog.js").Values} values */
export function encodeValue({ encoding, value }) {
  if (encoding === "base64") return { value_base64: value.replace(/\s/g, "") };
  // Only a check: the text is published as it was typed.
  if (encoding === "json") JSON.parse(value);
  return { value };
}

/** @param {Api.Topic} topic @param {() => void} onPublished */
export function publishRecord(topic, onPublished) {
  const { name, kind, partitions } = topic;
  openDialog({
    title: `Publish to ${shortName(name)}`,
    submit: "Publish",
    content: ({ tombstone }) => [
      field("key", "Key", isCompacted(topic) ? { required: true } : { placeholder: "none" }),
      isCompacted(topic) && field("tombstone", "Tombstone: delete this key", { type: "checkbox" }),
      field("value", "Value", { rows: 6, autofocus: true, disabled: Boolean(tombstone) }),
      fieldRow(
        field("encoding", "Format", { choices: FORMATS }),
        field("partition", "Partition", { type: "number", min: 0, max: partitions.length - 1, placeholder: "auto" }),
        kind === "queue" && field("delay", "Delay (s)", { type: "number", min: 0, placeholder: "none" }),
      ),
      field("headers", "Headers", { rows: 2, hint: "Optional; one NAME=VALUE per line." }),
    ],
    action: async (values) => {
      const record = {
        ...(values.tombstone ? { value: null } : encodeValue(values)),
        key: values.key || undefined,
        headers: pairs(values.headers).map(([header, value]) => ({ name: header, value })),
        partition: values.partition ? Number(values.partition) : undefined,
        delay_ms: Number(values.delay) * 1000 || undefined,
      };
      /** @type {Api.List<{ partition: number, offset: number }>} */
      const {
        items: [at],
      } = await send("POST", `${pathOf("topics", name)}/records`, { records: [record] });
      onPublished();
      return `Published to partition ${at.partition} at offset ${at.offset}`;
    },
  });
}
