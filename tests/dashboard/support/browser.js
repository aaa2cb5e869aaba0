// Opens the dashboard in Chromium, and collects what goes wrong in the page.

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";

import { TIMEOUT_MS, until } from "./server.js";

const FLAGS = [
  "--disable-gpu",
  "--disable-quic",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
];

export function launchBrowser() {
  const executablePath = process.env.PATH.split(delimiter)
    .map((one) => join(one, "chromium"))
    .find(existsSync);
  if (!executablePath) throw new Error("chromium is not on PATH");
  return chromium.launch({ executablePath, args: FLAGS, timeout: 6 * TIMEOUT_MS });
}

/** Serves the files from a directory, with the server's own policy, so that a change needs no rebuild. */
async function serveFrom(root, context, server) {
  const policy = (await fetch(server.url)).headers.get("content-security-policy");
  await context.route(
    (url) => url.origin === server.url && !url.pathname.startsWith("/v1/"),
    (route) => {
      const name = new URL(route.request().url()).pathname.replace(/^\/(dashboard\/)?/, "") || "index.html";
      return route.fulfill({ path: join(root, name), headers: { "content-security-policy": policy } });
    },
  );
}

/** A page in a new profile. Its `problems` are console messages, which include CSP violations, and uncaught errors. */
export async function newPage(browser, server, { width = 1280, height = 800, key, ...options } = {}) {
  const context = await browser.newContext({ viewport: { width, height }, ...options });
  context.setDefaultTimeout(TIMEOUT_MS);
  if (process.env.LOCKGATE_DASHBOARD_DIR) await serveFrom(process.env.LOCKGATE_DASHBOARD_DIR, context, server);
  if (key)
    await context.addInitScript((value) => sessionStorage.setItem("lockgate.authorization", value), `Bearer ${key}`);
  const page = Object.assign(await context.newPage(), { problems: [] });
  page.on("pageerror", (error) => page.problems.push(error.stack));
  page.on("console", (message) => {
    if (["error", "warning"].includes(message.type()))
      page.problems.push(`${message.text()} ${message.location().url}`);
  });
  page.visit = (route = "") => page.goto(`${server.url}/#/${route}`);
  return page;
}

/** Waits until the page shows a text and has nothing left to load. */
export const shown = (page, text) =>
  page.waitForFunction(
    (wanted) =>
      document.querySelector("main")?.innerText.includes(wanted) && !document.querySelector(".loading, .skeleton"),
    text,
  );

/** Waits until the table in a page or an element has these rows. Whitespace between cells counts as one space. */
export const rowsAre = (scope, expected) =>
  until(`the rows ${expected.join("; ")}`, async () => {
    const rows = await scope.locator("tbody tr").allInnerTexts();
    return rows.map((row) => row.trim().replace(/\s+/g, " ")).join("\n") === expected.join("\n");
  });

export const click = (scope, name) => scope.getByRole("button", { name, exact: true }).click();

/** Fills in the open dialog by its labels, and presses one of its buttons. */
export async function fillDialog(page, values, submit) {
  const dialog = page.getByRole("dialog");
  for (const [label, value] of Object.entries(values)) {
    const control = dialog.getByLabel(label, { exact: true });
    if (await control.evaluate((element) => element.tagName === "SELECT")) await control.selectOption(value);
    else await control.fill(value);
  }
  await click(dialog, submit);
}

/** Waits until the open dialog contains a text. */
export const stated = (page, text) => page.getByRole("dialog").filter({ hasText: text }).waitFor();

/** Waits for a notification. */
export const notified = (page, text) => page.locator(".toast", { hasText: text }).last().waitFor();
