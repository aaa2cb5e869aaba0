// A server and a browser for the tests of one file.

import assert from "node:assert/strict";
import { after, before } from "node:test";

import { launchBrowser, newPage } from "./browser.js";
import { startServer, stopAll } from "./server.js";

export function useFixture(prepare = () => {}, start = startServer) {
  const fixture = {
    /** Opens a route. The test fails on any problem in the page that `expected` does not match. */
    async open(t, route, { expected, server = fixture.server, ...options } = {}) {
      const page = await newPage(fixture.browser, server, options);
      t.after(async () => {
        const problems = page.problems.filter((problem) => !expected?.test(problem));
        await page.context().close();
        assert.deepEqual(problems, []);
      });
      await page.visit(route);
      return page;
    },
  };
  before(async () => {
    await Promise.all([
      launchBrowser().then((browser) => (fixture.browser = browser)),
      start().then((server) => prepare((fixture.server = server))),
    ]);
  });
  after(async () => {
    await fixture.browser?.close();
    await stopAll();
  });
  return fixture;
}
