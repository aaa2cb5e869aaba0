// Builds the native addon for this machine. LOCKGATE_BUILD_PROFILE names the Cargo profile; the default is release.

import { execFileSync } from "node:child_process";
import { copyFileSync } from "node:fs";

const profile = process.env.LOCKGATE_BUILD_PROFILE || "release";
const command = ["build", "--locked", "--profile", profile, "--message-format=json-render-diagnostics"];
const output = execFileSync("cargo", command, { encoding: "utf8", stdio: [0, "pipe", 2], maxBuffer: 64 << 20 });
const messages = output.trim().split("\n").map((line) => JSON.parse(line));
copyFileSync(messages.findLast((message) => message.target?.name === "lockgate_node").filenames[0], "lockgate.node");
