// A server and a browser for the tests of one file.

import assert from "node:assert/strict";
import { after, before } from "node:test";

import { launchBrowser, newPage } from "./browser.js";
import { startServer, stopAll } from "./server.js";

/** Matches the requests for an API path. */
export const at = (path) => (url) => url.pathname === `/v1/${path}`;

/** A change that sets fields of a response. */
export const adding = (fields) => (body) => ({ ...body, ...fields });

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

    /** Opens a route, with changes to the responses of API paths. */
    async openWith(t, route, changes) {
      const page = await fixture.open(t, "settings");
      for (const [path, change] of Object.entries(changes))
        await page.route(at(path), async (request) => {
          const { search } = new URL(request.request().url());
          await request.fulfill({ json: change(await fixture.server.api("GET", path + search)) });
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
