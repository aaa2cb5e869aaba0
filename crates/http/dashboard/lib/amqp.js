// Virtual hosts, and AMQP tables as text.

import { segment } from "./api.js";
import { pairs } from "./format.js";
import { identity } from "./identity.js";

const ownTenant = () => identity.current?.tenant ?? "default";

/** The virtual host that this principal's clients connect to. @param {{ namespace: string }} one */
export function vhostOf({ namespace }) {
  const [tenant, name] = namespace.split("/");
  if (tenant !== ownTenant()) return namespace;
  return name === "default" ? "/" : name;
}

/** The path of a route in a virtual host. @param {string} vhost Or a full namespace. @param {string[]} rest */
export function amqpPath(vhost, ...rest) {
  const parts = (vhost.trim().replace(/^\//, "") || "default").split("/");
  if (parts.length > 2) throw new Error(`"${vhost}" is not a virtual host; use /, NAMESPACE or TENANT/NAMESPACE`);
  const [tenant, namespace] = [ownTenant(), ...parts].slice(-2);
  return ["tenants", tenant, "namespaces", namespace, "amqp", ...rest].map(segment).join("/");
}

/** @param {string} name */
export const exchangeName = (name) => name || "(default)";

/** @param {Api.AmqpArguments} all */
export const argumentLines = (all) => Object.entries(all).map(([name, value]) => `${name} = ${JSON.stringify(value)}`);

/** Parses lines of NAME=VALUE. A value that is not JSON is a string. @param {string} text */
export const parseArguments = (text) =>
  Object.fromEntries(pairs(text).map(([name, value]) => [name, parseValue(value)]));

/** @param {string} text @returns {unknown} */
function parseValue(text) {
  /** @param {string} _ @param {unknown} value */
  const exact = (_, value) => {
    if (typeof value !== "number" || Math.abs(value) <= Number.MAX_SAFE_INTEGER) return value;
    throw new Error(`${text} would be rounded; quote a number above ${Number.MAX_SAFE_INTEGER}, or use the API`);
  };
  try {
    return JSON.parse(text, exact);
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    if (/^["[{]/.test(text)) throw new Error(`${text} is not valid JSON; correct it, or quote it`, { cause: error });
    return text;
  }
}
