// The filters of the map, and their copy in the page's address.

const TEXT_FILTERS = ["namespace", "period", "search"];
const SWITCHES = ["only-denied", "system"];

// Returns the filters that differ from their defaults.
function filtersAsQuery(focus) {
  const query = new URLSearchParams();
  const defaults = { namespace: "", period: String(initialPeriod), search: "" };
  for (const id of TEXT_FILTERS.filter((id) => byId(id).value !== defaults[id])) query.set(id, byId(id).value);
  for (const id of SWITCHES.filter((id) => byId(id).checked)) query.set(id, "1");
  if (focus) query.set("focus", focus.id);
  return query;
}

// Sets the filters, and returns the vertex in focus.
function applyQuery(query) {
  const namespace = query.get("namespace") ?? "";
  show(byId("namespace"), [...new Set(["", namespace])].map((name) => new Option(name || "All", name, false, name === namespace)));

  const hasPeriod = [...byId("period").options].some((option) => option.value === query.get("period"));
  byId("period").value = hasPeriod ? query.get("period") : initialPeriod;
  byId("search").value = query.get("search") ?? "";
  for (const id of SWITCHES) byId(id).checked = query.has(id);

  const id = query.get("focus");
  return id && { id, label: id.split(/[ /]/).pop() };
}

// Returns a test for the edges that have `word`. A pod's name, address or label must be whole, because 10.0.0.1 is not 10.0.0.12.
function searchFor(word, pods) {
  const isOfPod = (party) => party.address === word || pods?.get(title(party))?.has(word);
  return (edge) => edge.key.toLowerCase().includes(word) || isOfPod(edge.client) || isOfPod(edge.server);
}

function visibleEdges({ report, pods, focus }) {
  const namespace = byId("namespace").value;
  const searches = byId("search").value.toLowerCase().split(/\s+/).map((word) => searchFor(word, pods));
  const [hasSystem, isOnlyDenied] = [byId("system").checked, byId("only-denied").checked];
  const isOfSystem = (edge) => edge.server.kind === "dns" || (edge.own_node && edge.client.kind === "node" && !edge.service);
  return report.edges.filter(
    (edge) =>
      (!namespace || [edge.client.namespace, edge.server.namespace].includes(namespace)) &&
      (hasSystem || !isOfSystem(edge)) &&
      (!isOnlyDenied || edge.verdict !== "allowed") &&
      (!focus || touches(edge, focus.id)) &&
      searches.every((matches) => matches(edge)),
  );
}
