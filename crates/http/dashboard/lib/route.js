// The location within the dashboard, which is the URL's fragment: #/SECTION/NAME?PARAMETERS.

export function currentRoute() {
  const [path, search] = location.hash.slice(2).split("?");
  const [section, ...rest] = path.split("/");
  return { section, name: decode(rest.join("/")), parameters: new URLSearchParams(search) };
}

/** @param {string} text */
function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** @param {string} section @param {string} [name] @param {Record<string, string>} [parameters] */
export function href(section, name, parameters) {
  const path = [section, ...(name ? name.split("/") : [])].map(encodeURIComponent).join("/");
  return `#/${path}${parameters ? `?${new URLSearchParams(parameters)}` : ""}`;
}

/** The current location with other parameters. @param {Record<string, string>} changes */
export function hrefWith(changes) {
  const { section, name, parameters } = currentRoute();
  return href(section, name, { ...Object.fromEntries(parameters), ...changes });
}
