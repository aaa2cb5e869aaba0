// A table of settings with an editor, for the cluster, a topic or a work group.

import { ApiError } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { sentence } from "../lib/format.js";
import { relabel } from "../lib/names.js";
import { field, openDialog } from "./dialog.js";
import { Table } from "./table.js";
import { badge, rowButton } from "./widgets.js";

/** @typedef {Api.Setting & { source?: string }} Row `source` says where a value other than the default is set. */

/** A whole sentence stays as it is, because it may start with a value. @param {string} description */
const explain = (description) =>
  !description || description.endsWith(".") ? description : `${sentence(description)}.`;

/**
 * @param {object} subject
 * @param {boolean} subject.mayEdit
 * @param {() => number | undefined} subject.version The version of the settings on screen.
 * @param {(set: Record<string, string>, version?: number) => Promise<unknown>} subject.save
 * @param {() => Promise<void>} subject.refresh
 * @returns {Table<Row>}
 */
export function settingsTable({ mayEdit, version, save, refresh }) {
  /** @param {Row} setting */
  const edit = ({ name, value, allowed, description }) => {
    // Polling continues behind the dialog, so this is the version that the user saw.
    const seen = version();
    openDialog({
      title: `Edit ${name}`,
      submit: "Save",
      content: () => [
        h("p.muted", explain(description)),
        field("value", "Value", {
          value: relabel(value),
          hint: `${allowed && `Allowed: ${allowed}. `}Leave it empty for the default.`,
        }),
      ],
      action: async (values) => {
        try {
          await save({ [name]: values.value.trim() }, seen);
        } catch (error) {
          if (!(error instanceof ApiError && error.status === 412)) throw error;
          const message = "the settings changed after you opened this form; cancel, review them and edit again";
          throw new Error(message, { cause: error });
        } finally {
          await refresh();
        }
        return `Saved ${name}`;
      },
    });
  };
  return new Table({
    noun: "settings",
    pageSize: 100,
    key: (setting) => setting.name,
    search: (setting) => `${setting.name} ${setting.description}`,
    columns: [
      {
        title: "Setting",
        cell: (setting) => [h("strong.mono", setting.name), h("small.muted.description", explain(setting.description))],
      },
      {
        title: "Value",
        class: "setting",
        cell: ({ value, source }) =>
          h("span.chips", h("code", relabel(value) || "none"), source && badge(source, "info")),
      },
      { title: "", cell: (setting) => mayEdit && rowButton("Edit", setting.name, () => edit(setting)) },
    ],
  });
}
