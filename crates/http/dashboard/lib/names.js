// The names that applications use, where those differ from the stored ones: AMQP queue names and Kafka group ids.

/** Twice the longest listing. */
const MAX_KNOWN = 200_000;
/** By full stored name, which is derived from the application's. @type {Map<string, string>} */
const known = new Map();
/** The names that have been looked up. That of a deleted queue stays unknown. @type {Set<string>} */
const requested = new Set();
const HASHED = /-[0-9a-f]{20}$/;
const ESCAPED = "__k.";
/** A name that would read as a pattern, or has invisible characters. */
const MISLEADING = /^\s|\s$|[*\p{C}]/u;

/** Emits `missing` the first time that an AMQP name is needed but unknown. */
export const queueNames = new EventTarget();

/** Remembers the names in a response and in its lists. @param {any} response */
export function learnNames(response) {
  for (const one of [response, response.items, response.topics, response.groups].flat()) {
    const own = one?.amqp_name ?? one?.group_id;
    if (typeof own !== "string") continue;
    if (known.size >= MAX_KNOWN) known.clear();
    known.set(one.name ?? one.group ?? one.topic, own);
  }
  return response;
}

/** Reverses the escaping of a Kafka id, unless that has shortened it. @param {string} stored */
function kafkaId(stored) {
  if (!stored.startsWith(ESCAPED)) return undefined;
  try {
    const id = decodeURIComponent(stored.slice(ESCAPED.length).replaceAll("_", "%"));
    // A valid name is never escaped.
    return /[^\w.-]/.test(id) ? id : undefined;
  } catch {
    return undefined;
  }
}

/** A name whose last part is the application's. @param {string} name */
export function applicationName(name) {
  const start = name.lastIndexOf("/") + 1;
  const full = ["default", "default", ...name.split("/")].slice(-3).join("/");
  const own = known.get(full) ?? kafkaId(name.slice(start));
  if (own !== undefined) return name.slice(0, start) + own;
  if (HASHED.test(name) && !requested.has(full) && requested.size < MAX_KNOWN) {
    requested.add(full);
    queueNames.dispatchEvent(new Event("missing"));
  }
  return name;
}

/** Replaces the stored names in a message or a grant. @param {string} text */
export const relabel = (text) =>
  text.replace(/[\w./-]+/g, (word) => {
    const stored = word.endsWith(".") ? word.slice(0, -1) : word;
    const name = applicationName(stored);
    return MISLEADING.test(name.slice(stored.lastIndexOf("/") + 1)) ? word : name + word.slice(stored.length);
  });
