// The dashboard's frame: signing in, navigation and the current page.

import { ApiError, authorization, credentials, get, mayBeStale, setAuthorization } from "./lib/api.js";
import { h, mount, redraw } from "./lib/dom.js";
import { shortName } from "./lib/format.js";
import { identity, isDevelopmentMode, may } from "./lib/identity.js";
import { currentRoute, href } from "./lib/route.js";
import { Scope, asError } from "./lib/scope.js";
import { isReturning } from "./lib/sso.js";
import { loginPage } from "./pages/login.js";
import { closeDialogs } from "./ui/dialog.js";
import { LazyPage } from "./ui/lazy.js";
import { badge, button, loaded, notice, switcher } from "./ui/widgets.js";

/** @import { View } from "./lib/dom.js" */

/**
 * @typedef {object} Section
 * @property {string} id
 * @property {string} label
 * @property {string} icon An SVG path.
 * @property {LazyPage} page
 * @property {LazyPage} [detail] The page of one of its objects.
 * @property {() => boolean} [isOffered]
 */

const IDENTITY_INTERVAL_MS = 30_000;
const PRELOAD_DELAY_MS = 3000;
const STALE = "This node could not reach the catalog leader. The data shown may be out of date.";

/** @type {Section[]} */
const SECTIONS = [
  {
    id: "overview",
    label: "Overview",
    page: new LazyPage(async () => (await import("./pages/overview.js")).overviewPage),
    isOffered: may.viewCluster,
    icon: "M2 10h4l2-6 4 12 2-6h4",
  },
  {
    id: "cluster",
    label: "Cluster",
    page: new LazyPage(async () => (await import("./pages/cluster.js")).clusterPage),
    isOffered: may.viewCluster,
    icon: "M7.5 2.5h5v5h-5zM2 12.5h5v5H2zM13 12.5h5v5h-5zM10 7.5V10M4.5 12.5V10h11v2.5",
  },
  {
    id: "topics",
    label: "Topics",
    page: new LazyPage(async () => (await import("./pages/topics.js")).topicsPage),
    detail: new LazyPage(async () => (await import("./pages/topic.js")).topicPage),
    icon: "m10 3 8 4-8 4-8-4zM2 10.5l8 4 8-4M2 14l8 4 8-4",
  },
  {
    id: "queues",
    label: "Queues",
    page: new LazyPage(async () => (await import("./pages/queues.js")).queuesPage),
    detail: new LazyPage(async () => (await import("./pages/queue.js")).queuePage),
    icon: "M3 5v10M7 5v10M11 5v10M15 7l3 3-3 3",
  },
  {
    id: "amqp",
    label: "AMQP",
    page: new LazyPage(async () => (await import("./pages/amqp.js")).amqpPage),
    icon: "M2 10h5M7 7h5v6H7zM12 10h6M12 8l6-4M12 12l6 4",
  },
  {
    id: "caches",
    label: "Caches",
    page: new LazyPage(async () => (await import("./pages/caches.js")).cachesPage),
    detail: new LazyPage(async () => (await import("./pages/cache.js")).cachePage),
    icon: "M11 2 4 11.5h5.5L9 18l7-9.5h-5.5z",
  },
  {
    id: "groups",
    label: "Consumer groups",
    page: new LazyPage(async () => (await import("./pages/groups.js")).groupsPage),
    detail: new LazyPage(async () => (await import("./pages/groups.js")).groupPage),
    icon: "M2 10h16M6 10l5-6h7M6 10l5 6h7",
  },
  {
    id: "transactions",
    label: "Transactions",
    page: new LazyPage(async () => (await import("./pages/transactions.js")).transactionsPage),
    icon: "M6 3H3v14h3M14 3h3v14h-3M7 10l2 2 4-4",
  },
  {
    id: "connections",
    label: "Connections",
    page: new LazyPage(async () => (await import("./pages/connections.js")).connectionsPage),
    isOffered: may.viewCluster,
    icon: "M3 6h14l-3-3M17 14H3l3 3",
  },
  {
    id: "access",
    label: "Access",
    page: new LazyPage(async () => (await import("./pages/access.js")).accessPage),
    detail: new LazyPage(async () => (await import("./pages/tenants.js")).tenantPage),
    isOffered: () => may.viewCluster() || may.manageTenant(),
    icon: "M4 9h12v8H4zM7 9V6a3 3 0 0 1 6 0v3M10 12v2",
  },
  {
    id: "settings",
    label: "Settings",
    page: new LazyPage(async () => (await import("./pages/settings.js")).settingsPage),
    isOffered: may.viewCluster,
    icon: "M3 5h14M3 10h14M3 15h14M7 3v4M13 8v4M8 13v4",
  },
];

/** @param {Section} section @param {string} name */
const pageOf = (section, name) => (name && section.detail) || section.page;

let isMenuOpen = false;
/** Set while the user has to sign in. @type {View | undefined} */
let login;
let sessions = 0;

/** @param {string} [reason] */
function signOut(reason) {
  setAuthorization(null);
  identity.current = undefined;
  closeDialogs();
  login = loginPage(reason, signIn);
  redraw();
}

/** @param {string} header */
async function signIn(header) {
  setAuthorization(header);
  try {
    await get("whoami");
  } catch (thrown) {
    setAuthorization(null);
    throw thrown instanceof ApiError && thrown.status === 401
      ? new Error("the credentials are invalid")
      : asError(thrown);
  }
  login = undefined;
  sessions++;
}

/** @param {Section[]} sections @param {Section} open @param {Api.Info | undefined} info */
function sidebar(sections, open, info) {
  const link = (/** @type {Section} */ { id, label, icon }) =>
    h(
      "a",
      { href: href(id), "aria-current": id === open.id && "page", onclick: () => (isMenuOpen = false) },
      h("svg", { viewBox: "0 0 20 20", "aria-hidden": "true" }, h("path", { d: icon })),
      label,
    );
  return h(
    "aside.sidebar",
    { class: isMenuOpen && "open" },
    h(
      "div.brand",
      h("img", { src: "dashboard/logo.svg", alt: "" }),
      "Lockgate",
      button("Menu", () => (isMenuOpen = !isMenuOpen), { class: "menu", "aria-expanded": String(isMenuOpen) }),
    ),
    h("nav", { "aria-label": "Main" }, sections.map(link)),
    h(
      "footer",
      isDevelopmentMode()
        ? [badge("Development mode", "warn"), h("span", "Every local client has full access.")]
        : [h("strong", identity.current?.description), button("Sign out", () => signOut(), { class: "small" })],
      h("a", { href: "v1/openapi.json" }, "OpenAPI description"),
      h("span", info && `Node ${info.node} · version ${info.version}`),
    ),
  );
}

/** @param {Scope} scope @returns {View} */
function session(scope) {
  const own = scope.poll(IDENTITY_INTERVAL_MS, async (signal) => (identity.current = await get("whoami", signal)));
  /** @type {import("./lib/scope.js").Resource<Api.Info> | undefined} */
  let info;
  const show = switcher(scope);
  return () => {
    if (!own.data)
      return h(
        "main.centered",
        loaded(own, () => ""),
      );
    info ??= scope.poll(0, (signal) => get("system/info", signal));
    const sections = SECTIONS.filter((section) => section.isOffered?.() ?? true);
    const route = currentRoute();
    const requested = sections.find((section) => section.id === route.section);
    const [open, name] = requested ? [requested, route.name] : [sections[0], ""];
    if (!requested) history.replaceState(null, "", href(open.id));
    const start = (/** @type {Scope} */ page) => pageOf(open, name).start(page, name);
    const title = `${shortName(name) || open.label} · Lockgate`;
    if (document.title !== title) document.title = title;
    return h(
      "div.shell",
      button("Skip to content", () => document.querySelector("main")?.focus(), { class: "skip" }),
      sidebar(sections, open, info.data),
      h("main", { tabindex: -1 }, mayBeStale() && notice("warn", STALE), show(`${open.id}/${name}`, start)),
    );
  };
}

credentials.addEventListener("rejected", () => {
  if (login) return;
  if (isDevelopmentMode()) signOut("Development mode has ended. Sign in to continue.");
  else signOut(authorization().authorization && "Your credentials have expired or were revoked.");
});

addEventListener("hashchange", ({ oldURL, newURL }) => {
  closeDialogs();
  if (oldURL.split("?")[0] !== newURL.split("?")[0]) {
    document.querySelector("main")?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  redraw();
});

if (isReturning()) login = loginPage(undefined, signIn);

// The first page loads while the credentials are checked. The others follow soon, so that navigation needs no more
// code from a node that has since stopped or been upgraded.
const first = currentRoute();
pageOf(SECTIONS.find(({ id }) => id === first.section) ?? SECTIONS[0], first.name).load();
setTimeout(() => {
  for (const { page, detail } of SECTIONS) [page, detail].forEach((one) => one?.load());
}, PRELOAD_DELAY_MS);

const show = switcher(new Scope());
mount(/** @type {HTMLElement} */ (document.getElementById("app")), () =>
  login ? show("login", () => () => login?.()) : show(`session ${sessions}`, session),
);
