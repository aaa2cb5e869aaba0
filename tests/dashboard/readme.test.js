// The README's screenshot keeps up with the releases.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import { README_IMAGE, versionOf } from "./support/image.js";

test("the README's screenshot shows the current version", () => {
  const manifest = readFileSync(new URL("../../Cargo.toml", import.meta.url), "utf8");
  const [, version] = /^version = "(\d+\.\d+\.\d+)/m.exec(manifest);
  const shown = versionOf(readFileSync(README_IMAGE));
  assert.equal(shown, version, `it shows ${shown}, not ${version}; run tests/dashboard/readme-screenshot.js`);
});
