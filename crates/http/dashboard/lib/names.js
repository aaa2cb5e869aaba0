// The names that applications use, where those differ from the stored ones: AMQP queue names and Kafka group ids.

/** Twice the longest listing. */
const MAX_KNOWN = 200_000;
/** By full stored name, which is derived from the application's. @type {Map<string, string>} */
const known = new Map();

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

/** A full name whose last part is the application's. @param {string} name */
export const applicationName = (name) =>
  known.has(name) ? name.slice(0, name.lastIndexOf("/") + 1) + known.get(name) : name;
