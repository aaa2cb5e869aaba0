// Describes elements and patches them into the document. Strings only ever become text nodes or attribute values.
// Elements are reused, so a redraw keeps input, focus, selection and scroll positions.

/** @typedef {Record<string, unknown>} Props Attributes, `on…` handlers, `key`, and `vars` for CSS variables. */
/** @typedef {{ tag: string, props: Props, children: (VNode | string)[] }} VNode */
/** @typedef {VNode | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | { [index: number]: Child, length: number, flat: unknown }} Child A leaf, or nested arrays of them. */
/** @typedef {() => Child} View */

const SVG_TAGS = new Set(["svg", "path", "line"]);

/** @type {WeakMap<Node, VNode>} */
const drawn = new WeakMap();
/** @type {Map<Element, View>} */
const roots = new Map();
let isScheduled = false;

/**
 * Describes an element. Absent children stay as empty text, so that their siblings keep their positions.
 * @param {string} selector A tag with classes, such as `div.card`.
 * @param {Props | Child} [first] The props, or the first child.
 * @param {Child[]} rest
 * @returns {VNode}
 */
export function h(selector, first, ...rest) {
  const hasProps = typeof first === "object" && first !== null && !Array.isArray(first) && !("tag" in first);
  const props = hasProps ? { .../** @type {Props} */ (first) } : {};
  const [tag, ...classes] = selector.split(".");
  props.class = [...classes, props.class].filter(Boolean).join(" ") || undefined;
  return { tag, props, children: flatten(hasProps ? rest : [/** @type {Child} */ (first), rest]) };
}

/** @param {Child} child @param {(VNode | string)[]} [leaves] */
function flatten(child, leaves = []) {
  if (Array.isArray(child)) for (const one of child) flatten(one, leaves);
  else leaves.push(typeof child === "number" ? String(child) : /** @type {VNode | string} */ (child) || "");
  return leaves;
}

/** Draws a view into an element, and again at every redraw. @param {Element} root @param {View} view */
export function mount(root, view) {
  roots.set(root, view);
  patchChildren(root, flatten(view()));
}

/** @param {Element} root */
export function unmount(root) {
  roots.delete(root);
  root.remove();
}

/** Draws all views again before the next frame. Event handlers cause this by themselves. */
export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    roots.forEach((view, root) => patchChildren(root, flatten(view())));
  });
}

/** @param {Element} parent @param {(VNode | string)[]} children */
function patchChildren(parent, children) {
  // New elements and those with only a text are the majority, and need no matching.
  const first = parent.firstChild;
  if (!first) return children.forEach((child) => parent.appendChild(patch(undefined, child)));
  if (children.length === 1 && typeof children[0] === "string" && first instanceof Text && !first.nextSibling) {
    patch(first, children[0]);
    return;
  }
  /** @type {(child: VNode | string | undefined, position: () => number) => string} */
  const identify = (child, position) => {
    if (typeof child !== "object") return `text ${position()}`;
    return child.props.key === undefined ? `${child.tag} ${position()}` : `${child.tag}:${child.props.key}`;
  };
  let [before, after] = [0, 0];
  const stale = new Set(parent.childNodes);
  const existing = new Map([...stale].map((node) => [identify(drawn.get(node), () => before++), node]));
  const nodes = children.map((child) => {
    const old = existing.get(identify(child, () => after++));
    return patch(old && stale.delete(old) ? old : undefined, child);
  });
  stale.forEach((node) => node.remove());
  /** @type {ChildNode | null} */
  let next = parent.firstChild;
  for (const node of nodes) {
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** @param {ChildNode | undefined} node @param {VNode | string} child @returns {ChildNode} */
function patch(node, child) {
  if (typeof child === "string") {
    if (node && node.nodeValue !== child) node.nodeValue = child;
    return node ?? document.createTextNode(child);
  }
  const namespace = SVG_TAGS.has(child.tag) ? "http://www.w3.org/2000/svg" : "http://www.w3.org/1999/xhtml";
  const element = /** @type {HTMLElement} */ (node ?? document.createElementNS(namespace, child.tag));
  const old = drawn.get(element)?.props ?? {};
  drawn.set(element, child);
  for (const name of Object.keys({ ...old, ...child.props })) {
    if (name !== "key" && old[name] !== child.props[name]) setProp(element, name, child.props[name]);
  }
  patchChildren(element, child.children);
  return element;
}

/** @param {HTMLElement} element @param {string} name @param {unknown} value */
function setProp(element, name, value) {
  if (name.startsWith("on")) {
    element.addEventListener(name.slice(2), dispatch);
  } else if (name === "vars") {
    Object.entries(value ?? {}).forEach(([variable, text]) => element.style.setProperty(`--${variable}`, text));
  } else if (value === undefined || value === null || value === false) {
    element.removeAttribute(name);
  } else {
    element.setAttribute(name, value === true ? "" : String(value));
  }
}

/** @param {Event} event */
function dispatch(event) {
  const handler = drawn.get(/** @type {Node} */ (event.currentTarget))?.props[`on${event.type}`];
  if (typeof handler === "function") handler(event);
  redraw();
}

/** Makes a handler that passes on a control's value. @param {(value: string) => void} use */
export function withValue(use) {
  return (/** @type {Event} */ event) => use(/** @type {HTMLInputElement} */ (event.currentTarget).value);
}
