// A minimal client: publishes one record to partition 0 over a WebSocket and reads it back. It needs no packages, and
// all but the last block also runs in a browser.
//
//     lockgate topic create orders
//     node examples/client.mjs ws://127.0.0.1:7400 orders "10 apples"
//
// It needs Node.js 26 or later. A page's origin must be in the broker's `websocket.origins`.
// Any broker of a cluster will do: the client follows redirects to the partition's leader. It does not authenticate.
// See docs/reference/protocol.md and crates/wire/proto/lockgate.proto.

const [HELLO, TOPOLOGY, PUBLISH, FETCH] = [1, 16, 32, 55];
const ERROR = 3;
const [RETRY, REDIRECT] = [1n, 2n];
const [MAX_ATTEMPTS, RETRY_DELAY_MS] = [50, 100];
const text = new TextDecoder();

const concat = (...parts) => new Uint8Array(parts.flatMap((part) => [...part]));

/** Encodes a protobuf varint. */
function varint(number) {
  const bytes = [];
  for (let rest = BigInt(number); ; rest >>= 7n) {
    if (rest < 0x80n) return [...bytes, Number(rest)];
    bytes.push(Number(rest & 0x7fn) | 0x80);
  }
}

/** Decodes the varint at `at`; returns its value and the next position. */
function readVarint(data, at) {
  let [number, shift] = [0n, 0n];
  for (; ; at++, shift += 7n) {
    number |= BigInt(data[at] & 0x7f) << shift;
    if (data[at] < 0x80) return [number, at + 1];
  }
}

/** Encodes a protobuf message from [field number, integer or string] pairs. */
function message(...fields) {
  return concat(...fields.map(([field, value]) => {
    if (typeof value !== "string") return concat(varint(field << 3), varint(value));
    const bytes = new TextEncoder().encode(value);
    return concat(varint((field << 3) | 2), varint(bytes.length), bytes);
  }));
}

/** Decodes a protobuf message. A repeated field keeps its last value. */
function fields(data) {
  const found = {};
  for (let at = 0; at < data.length; ) {
    let key, value;
    [key, at] = readVarint(data, at);
    [value, at] = readVarint(data, at);
    if ((key & 7n) === 2n) [value, at] = [data.subarray(at, at + Number(value)), at + Number(value)];
    found[key >> 3n] = value;
  }
  return found;
}

/** The protocol's `Error` message. */
class BrokerError extends Error {
  constructor(error) {
    super(text.decode(error[4]));
    this.advice = error[3];
    this.leaderAddress = text.decode(error[10]);
  }
}

/** Connects to one broker. `call` sends a request and resolves to the response's fields and payload. */
async function connect(url) {
  const socket = new WebSocket(url);
  socket.binaryType = "arraybuffer";
  const waiting = new Map();
  let lastId = 0;
  // Every message is one whole frame.
  socket.onmessage = ({ data }) => {
    const frame = new DataView(data);
    const size = frame.getUint16(16, true) | (frame.getUint8(18) << 16);
    const body = fields(new Uint8Array(data, 19, size));
    const { resolve, reject } = waiting.get(Number(frame.getBigUint64(8, true))) ?? {};
    if (frame.getUint8(4) === ERROR) reject?.(new BrokerError(body));
    else resolve?.([body, new Uint8Array(data, 19 + size)]);
  };
  await new Promise((resolve, reject) => {
    socket.onopen = resolve;
    socket.onerror = () => reject(new Error(`no connection to ${url}`));
  });
  const call = (op, body, payload = []) => new Promise((resolve, reject) => {
    const head = new DataView(new ArrayBuffer(19));
    head.setUint32(0, 15 + body.length + payload.length, true);
    head.setUint16(6, op, true);
    head.setBigUint64(8, BigInt(++lastId), true);
    head.setUint16(16, body.length, true);
    waiting.set(lastId, { resolve, reject });
    socket.send(concat(new Uint8Array(head.buffer), body, payload));
  });
  await call(HELLO, message([1, "client.mjs"]));
  return { call, close: () => socket.close() };
}

/** Like `connect`, but follows redirects and retries. Both mean "not applied", so resending creates no duplicate. */
async function client(url) {
  let connection = await connect(url);
  async function call(...request) {
    for (let attempt = 1; ; attempt++) {
      try {
        return await connection.call(...request);
      } catch (error) {
        if (attempt === MAX_ATTEMPTS || ![RETRY, REDIRECT].includes(error.advice)) throw error;
        if (error.advice === REDIRECT && error.leaderAddress) {
          connection.close();
          connection = await connect(`${new URL(url).protocol}//${error.leaderAddress}`);
        } else {
          await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
        }
      }
    }
  }
  return { call, close: () => connection.close() };
}

function crc32c(data) {
  let crc = -1;
  for (const byte of data) {
    crc ^= byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? 0x82f63b78 : 0);
  }
  return ~crc >>> 0;
}

/** Encodes a batch of one record without a key. Batch varints are zigzag-encoded: n is written as 2n. */
function batch(value) {
  const record = concat([0, 0, 0, 1], varint(2 * value.length), value, [0]);
  const records = concat(varint(2 * record.length), record);
  const head = new DataView(new ArrayBuffer(61));
  head.setInt32(8, 49 + records.length);
  head.setInt8(16, 2);
  const now = BigInt(Date.now());
  head.setBigInt64(27, now);
  head.setBigInt64(35, now);
  head.setBigInt64(43, -1n);
  head.setInt16(51, -1);
  head.setInt32(53, -1);
  head.setInt32(57, 1);
  head.setUint32(17, crc32c(concat(new Uint8Array(head.buffer, 21), records)));
  return concat(new Uint8Array(head.buffer), records);
}

/** Returns the value of the first record of an uncompressed batch. */
function firstValue(data) {
  let [, at] = readVarint(data, 61);
  let key, size;
  [, at] = readVarint(data, at + 1);
  [, at] = readVarint(data, at);
  [key, at] = readVarint(data, at);
  if (key % 2n === 0n) at += Number(key / 2n);
  [size, at] = readVarint(data, at);
  return data.subarray(at, at + Number(size / 2n));
}

const [url, topic, value] = process.argv.slice(2);
const { call, close } = await client(url);
const [topology] = await call(TOPOLOGY, message([1, topic]));
const described = fields(topology[3]);
if (described[2]) throw new BrokerError(fields(described[2]));
const [topicId, version] = [described[3], described[5]];
const [published] = await call(PUBLISH, message([1, topicId], [4, version]), batch(new TextEncoder().encode(value)));
const offset = published[2] ?? 0n;
const [, payload] = await call(FETCH, message([1, topicId], [3, offset]));
console.log(`${offset}: ${text.decode(firstValue(payload))}`);
close();
