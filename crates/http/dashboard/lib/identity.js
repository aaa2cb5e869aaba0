// The signed-in principal. Its grants only decide what the dashboard offers; the server enforces them.

/** @type {{ current?: Api.Identity }} */
export const identity = {};

export const isDevelopmentMode = () => identity.current?.is_anonymous === true;

/** @param {(action: string, kind: string, pattern: string) => boolean} allows */
function hasGrant(allows) {
  const grants = identity.current?.grants ?? [];
  return (
    isDevelopmentMode() ||
    grants.some((grant) => {
      const [action, kind, ...pattern] = grant.split(":");
      return !action.startsWith("deny-") && allows(action, kind, pattern.join(":"));
    })
  );
}

const DENIED_BY = { publish: "write", subscribe: "read", manage: "manage" };

/** @param {keyof typeof DENIED_BY} wanted @param {string} name A topic. */
const isDenied = (wanted, name) =>
  (identity.current?.grants ?? []).some((grant) => {
    const [, action, pattern] = /^deny-(\w+):topic:(.*)/.exec(grant) ?? [];
    return ["all", "view", wanted, DENIED_BY[wanted]].includes(action) && covers(pattern, name);
  });

/** Whether a pattern covers a name, or the leading parts of it. @param {string} pattern @param {string} name */
function covers(pattern, name) {
  const parts = name.split("/");
  return pattern.split("/").every((part, at) => matches(part.split("*"), parts[at] ?? ""));
}

/**
 * Whether a text consists of these literals with anything between them.
 * @param {string[]} literals
 * @param {string} text
 */
function matches([first, ...rest], text) {
  const last = rest.pop();
  if (last === undefined) return text === first;
  let at = first.length;
  for (const literal of rest) {
    const found = text.indexOf(literal, at);
    if (found < 0) return false;
    at = found + literal.length;
  }
  return text.startsWith(first) && text.slice(at).endsWith(last);
}

/**
 * Whether one of RabbitMQ's permissions covers anything in a namespace. Only the server evaluates its expression.
 * @param {string} wanted @param {string} [namespace] Default: any.
 */
const hasPermission = (wanted, namespace) =>
  hasGrant((action, kind, pattern) => {
    const own = /^([^/]+\/[^/]+)\/./.exec(pattern)?.[1];
    return kind === "amqp" && action === wanted && own !== undefined && own === (namespace ?? own);
  });

/** @param {string[]} actions Those on topics that count. @param {string} [namespace] Default: any. */
const hasTopicsIn = (actions, namespace) =>
  hasGrant((action, kind, pattern) => {
    const isOnNames = (kind === "topic" || kind === "exchange") && (action === "all" || actions.includes(action));
    const applies = kind === "tenant" || kind === "namespace" || isOnNames;
    return applies && (!namespace || covers(pattern.split("/", 2).join("/"), namespace));
  });

/** What it may do with some AMQP objects of a namespace; by default, of any. */
export const mayAmqp = {
  /** @param {string} [namespace] */
  configure: (namespace) =>
    hasPermission("configure", namespace) || hasTopicsIn(["manage", "create", "delete"], namespace),
  /** @param {string} [namespace] */
  bind: (namespace) =>
    hasPermission("read", namespace) || hasTopicsIn(["manage", "configure", "subscribe", "read"], namespace),
  /** @param {string} [namespace] */
  publish: (namespace) => hasPermission("write", namespace) || hasTopicsIn(["publish", "write"], namespace),
  /** @param {string} [namespace] */
  setPolicy: (namespace) =>
    hasTopicsIn(["manage", "configure"], namespace) ||
    hasGrant((_, kind, tag) => kind === "tag" && ["policymaker", "administrator"].includes(tag)),
};

export const may = {
  viewCluster: () => hasGrant((_, kind) => kind === "cluster"),
  manageCluster: () => hasGrant((action, kind) => action === "manage" && kind === "cluster"),
  /** @param {number} id */
  manageNode: (id) => may.manageCluster() || hasGrant((_, kind, node) => kind === "node" && node === String(id)),
  /** @param {string} [name] Default: any tenant. */
  manageTenant: (name) =>
    may.manageCluster() || hasGrant((_, kind, pattern) => kind === "tenant" && (!name || covers(pattern, name))),
  /** Whether it may abort some transaction of a namespace. @param {string} namespace */
  abortTransaction: (namespace) =>
    may.manageCluster() ||
    may.topic("manage", `${namespace}/*`) ||
    hasGrant((action, kind) => kind === "transaction" && action !== "view"),
  /** Whether it has this grant on a consumer group. @param {"reset" | "delete"} wanted @param {string} name */
  group: (wanted, name) =>
    hasGrant((action, kind, pattern) => {
      const applies = action === wanted || (action === "all" && wanted === "delete");
      return kind === "group" && applies && covers(pattern, name);
    }),
  /** @param {"publish" | "subscribe" | "manage"} wanted @param {string} [name] Default: any topic. */
  topic: (wanted, name) =>
    !(name && isDenied(wanted, name)) &&
    ((wanted === "subscribe" && hasPermission("read", name?.split("/", 2).join("/"))) ||
      hasGrant((action, kind, pattern) => {
        const applies = kind === "tenant" || kind === "namespace" || (kind === "topic" && action === wanted);
        return applies && (!name || covers(pattern, name));
      })),
};
