// The README's screenshot records the version that it shows in a PNG text chunk, so that a test can read it.

import { crc32 } from "node:zlib";

export const README_IMAGE = new URL("../../../docs/images/dashboard.png", import.meta.url);
const PREFIX = "tEXtSoftware\0Lockgate ";
/** The signature and the IHDR chunk, which must come first. */
const HEADER_BYTES = 33;
/** The size of a chunk's length, of its type and of its checksum. */
const FIELD_BYTES = 4;

function field(value) {
  const bytes = Buffer.alloc(FIELD_BYTES);
  bytes.writeUInt32BE(value);
  return bytes;
}

export function withVersion(png, version) {
  const text = Buffer.from(PREFIX + version, "latin1");
  const chunk = [field(text.length - FIELD_BYTES), text, field(crc32(text))];
  return Buffer.concat([png.subarray(0, HEADER_BYTES), ...chunk, png.subarray(HEADER_BYTES)]);
}

export function versionOf(png) {
  const start = HEADER_BYTES + FIELD_BYTES;
  const text = png.toString("latin1", start, start + FIELD_BYTES + png.readUInt32BE(HEADER_BYTES));
  return text.startsWith(PREFIX) ? text.slice(PREFIX.length) : undefined;
}
