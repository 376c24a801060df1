// The state of the page, and the periodic refresh.

const VIEWS = ["map", "nodes", "policies", "explain"];
const PERIODS = [300, 3600, 86400, 604800];
const REFRESH_MS = 5000;
// Refreshing may take one part in this many of the time, because every node works for it.
const DUTY = 10;

const state = { view: "map", hash: "", report: null, nodes: null, policies: null, pods: null, focus: null, turn: 0, timer: null };

function navigate() {
  const [name, query] = location.hash.slice(1).split("?");
  // The links between the views have no filters, and keep the current ones.
  if (query) state.focus = applyQuery(new URLSearchParams(query));
  if (name.startsWith("token=")) {
    sessionStorage.setItem("token", name.slice("token=".length));
    history.replaceState(null, "", "#map");
  }
  state.hash = location.hash;
  state.view = VIEWS.includes(name) ? name : "map";
  for (const view of VIEWS) {
    byId(`${view}-view`).hidden = view !== state.view;
    document.querySelector(`nav a[href="#${view}"]`).setAttribute("aria-current", view === state.view ? "page" : "false");
  }
  byId("filters").hidden = !["map", "policies"].includes(state.view);
  draw();
  refresh();
}

async function refresh() {
  const [turn, started, { view }, loaded] = [++state.turn, performance.now(), state, {}];
  let failure = "";
  clearTimeout(state.timer);
  try {
    if (view === "map" || view === "policies") loaded.report = await loadEdges(byId("period").value);
    if (loaded.report && byId("search").value) loaded.pods = await loadPods();
    if (view === "nodes" || view === "policies") loaded[view] = await request(view);
  } catch (error) {
    failure = error.message;
  }
  if (turn !== state.turn) return;
  Object.assign(byId("error"), { hidden: !failure, textContent: failure });
  // Without data, the view would seem to be loading.
  byId(`${view}-view`).hidden = Boolean(failure) && !state[view === "map" ? "report" : view];
  if (!failure) {
    Object.assign(state, loaded);
    byId("updated").textContent = snapshot ? `Exported ${time(snapshot.time)}` : `Updated ${time(Date.now())}`;
    draw();
  }
  if (!snapshot) schedule(Math.max(REFRESH_MS, DUTY * (performance.now() - started)));
}

function schedule(delay) {
  const isWanted = () => byId("live").checked && !document.hidden && !byId("details").open && getSelection().isCollapsed;
  state.timer = setTimeout(() => (isWanted() ? refresh() : schedule(REFRESH_MS)), delay);
}

function draw() {
  const { view, report, nodes, policies, focus } = state;
  byId("gaps").hidden = true;
  if (view === "nodes" && nodes) drawNodes(nodes);
  if (byId("filters").hidden || !report) return;
  const query = filtersAsQuery(focus);
  const hash = query.size ? `#${view}?${query}` : `#${view}`;
  // The address may have changed just now, and `navigate` has yet to read it.
  if (location.hash === state.hash && hash !== state.hash) {
    history.replaceState(null, "", hash);
    state.hash = location.hash;
  }
  listNamespaces();
  Object.assign(byId("unfocus"), { hidden: !focus, textContent: `Only ${focus?.label} ✕` });
  const [edges, namespace] = [visibleEdges(state), byId("namespace").value];
  drawGaps(report.gaps);
  if (view === "policies") return policies && drawPolicies(policies, edges, namespace);
  if (edges.length) {
    drawMap(edges, namespace, focus?.id, select);
  } else {
    show(byId("drawing"), whyEmpty(report));
    show(byId("legend"));
  }
  show(byId("edges"), edges.length > 0 && card(html("h2", {}, count(edges.length, "edge")), edgeTable("edges", edges)));
}

function drawGaps(gaps) {
  const [summary, list] = byId("gaps").children;
  byId("gaps").hidden = !gaps.length;
  show(summary, `Incomplete: ${gaps[0]}`, gaps.length > 1 && ` (and ${gaps.length - 1} more)`);
  show(list, gaps.map((gap) => html("li", {}, gap)));
}

function whyEmpty({ nodes, edges }) {
  if (!Object.keys(nodes).length) {
    return empty("The flow log is off", "Add this to the configuration of each node, and restart weftd:", html("pre", {}, "[flow_log]\nenabled = true"));
  }
  if (edges.length) return empty("Nothing matches", `The filters hide ${count(edges.length, "edge")}. DNS and probes are hidden by default.`);
  return empty("No traffic in this period", "Connections appear here a few seconds after a pod opens them.");
}

// The pods are loaded only for a search.
function search() {
  const isFirst = !state.pods;
  state.pods ??= new Map();
  draw();
  if (isFirst) refresh();
}

function listNamespaces() {
  const menu = byId("namespace");
  const owners = state.report.edges.flatMap((edge) => [edge.client, edge.server]).concat(state.policies ?? []);
  const names = [...new Set(["", menu.value, ...owners.map((owner) => owner.namespace ?? "")])].sort();
  // Replacing the options would close an open menu.
  if (names.join() === [...menu.options].map((option) => option.value).join()) return;
  show(menu, names.map((name) => new Option(name || "All", name, false, name === menu.value)));
}

function select(vertex) {
  if (vertex.id === "rest") return showDetails(vertex.label, [...new Set(vertex.edges)]);
  if (vertex.namespace) byId("namespace").value = vertex.namespace;
  state.focus = vertex.namespace || vertex.id === state.focus?.id ? null : vertex;
  draw();
  if (document.activeElement === document.body) byId("drawing").querySelector(".vertex")?.focus({ preventScroll: true });
}

function start() {
  const [prefersDark, root] = [matchMedia("(prefers-color-scheme: dark)"), document.documentElement.classList];
  root.toggle("dark", prefersDark.matches);
  prefersDark.addEventListener("change", () => root.toggle("dark", prefersDark.matches));
  byId("theme").addEventListener("click", () => root.toggle("dark"));

  const periods = [...new Set([initialPeriod, ...(snapshot ? [] : PERIODS)])].sort(compare);
  show(byId("period"), periods.map((seconds) => new Option(duration(seconds), seconds, false, seconds === initialPeriod)));
  show(byId("namespace"), new Option("All", ""));
  byId("period").addEventListener("change", refresh);
  for (const id of ["namespace", "only-denied", "system"]) byId(id).addEventListener("change", draw);
  byId("search").addEventListener("input", search);
  byId("unfocus").addEventListener("click", () => select(state.focus));
  byId("question").addEventListener("submit", explain);
  if (snapshot) {
    byId("live").parentElement.hidden = byId("question").hidden = true;
    show(byId("answer"), empty("This needs a running node", "Use `weft ui` without --export, or `weft explain`."));
  }
  addEventListener("hashchange", navigate);
  navigate();
}

start();
