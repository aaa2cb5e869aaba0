// Saves screenshots of every page, at two widths, of a loaded cluster that has a dead node.
//
//     LOCKGATE_BINARY=target/debug/lockgate node tests/dashboard/screenshots.js DIRECTORY

import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";

import { click, launchBrowser, newPage, shown } from "./support/browser.js";
import { PAGES, addSampleData } from "./support/sample.js";
import { directory, launch, run, startCluster, stopAll, until } from "./support/server.js";

const VISIBILITY = ["public", "private", "private", "private"];
const BURSTS = 9;
const LOAD_SECONDS = "300";

const [output] = process.argv.slice(2);
if (!output) throw new Error("usage: screenshots.js DIRECTORY");
mkdirSync(output, { recursive: true });

function startLoad(gateway) {
  writeFileSync(join(directory, "password"), "sample password");
  const env = { LOCKGATE_SERVER: gateway.client, LOCKGATE_USER: "operator", LOCKGATE_PASSWORD_FILE: "password" };
  launch(
    [
      "bench",
      "produce",
      "--topic",
      "payments",
      "--rate",
      "600",
      "--batch-records",
      "20",
      "--size",
      "400",
      "--seconds",
      LOAD_SECONDS,
    ],
    env,
  );
  launch(["consume", "payments", "--group", "ledger", "--follow"], env);
  launch(["consume", "payments", "--from", "latest", "--follow"], env);
  return env;
}

/** Publishes short bursts, while the charts collect samples. */
async function varyLoad(env) {
  for (let step = 0; step < BURSTS; step++) {
    const rate = String(200 + ((step * 370) % 900));
    await run(
      [
        "bench",
        "produce",
        "--topic",
        "payments",
        "--rate",
        rate,
        "--batch-records",
        "10",
        "--size",
        "150",
        "--warmup",
        "0",
        "--seconds",
        "4",
      ],
      env,
    );
  }
}

async function save(page, name) {
  await page.mouse.move(0, 0);
  await page.screenshot({ path: join(output, `${name}-${page.viewportSize().width}.png`), fullPage: true });
}

async function saveAll(page) {
  for (const [name, route, text] of PAGES) {
    await page.visit(route);
    await shown(page, text);
    if (name === "messages") for (const at of [0, 1]) await page.locator(".chevron").nth(at).click();
    if (name === "tenant") await page.locator(".chevron").click();
    if (name === "cluster") await page.locator(".chevron").last().click();
    if (name === "connections") await page.locator(".chevron").first().click();
    if (name === "search") {
      await page.getByLabel("Key").fill("customer-107");
      await click(page, "Search");
      await shown(page, "Finished");
    }
    await save(page, name);
    if (name === "overview" || name === "cluster" || name === "messages") {
      await page.emulateMedia({ colorScheme: "dark" });
      await save(page, `${name}-dark`);
      await page.emulateMedia({ colorScheme: "light" });
    }
    if (name === "queue") {
      await click(page, "Publish");
      await save(page, "publish");
    }
  }
}

const browser = await launchBrowser();
try {
  const servers = await startCluster(VISIBILITY, { metrics_sample_interval: "2s" });
  const [gateway] = servers;
  await addSampleData(gateway);
  const load = startLoad(gateway);
  await servers.at(-1).stop();
  await until(
    "the node to be dead",
    async () => (await gateway.api("GET", `nodes/${servers.length}`)).state === "dead",
  );

  const page = await newPage(browser, gateway, { key: gateway.key });
  const login = await newPage(browser, gateway);
  await page.visit("overview");
  await varyLoad(load);
  // The dead node's replicas are rebuilt, slowly enough to be seen.
  const slowMoves = {
    "placement.replace_after": "1s",
    "placement.move_bytes_per_second": "64KiB",
    "placement.max_moves_per_node": "2",
  };
  await gateway.api("PATCH", "settings", { set: slowMoves });
  await until("a replica move", async () => (await gateway.api("GET", "moves")).items.length > 0);
  await login.visit();
  for (const width of [1280, 390]) {
    for (const one of [page, login]) await one.setViewportSize({ width, height: 800 });
    await shown(login, "Sign in");
    await click(login, "SSO");
    await save(login, "login");
    await saveAll(page);
  }
  page.problems.forEach((problem) => console.error(problem));
  process.exitCode = page.problems.length ? 1 : 0;
} finally {
  await browser.close();
  await stopAll();
}
