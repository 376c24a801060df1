// The graph of the map: as much detail as stays readable. It does not depend on counters, so they move nothing.

const DETAILED_MAX = 60;
const GROUPED_MAX = 30;
const ARCS_MAX = 90;

const CAPTIONS = { node: "node", dns: "DNS server", domain: "domain", address: "address", internet: "public clients", unknown: "no known pod", other: "over the limit" };

function partyVertex(party) {
  if (party.kind === "service") return serviceVertex(title(party));
  const style = party.namespace ? "workload" : "external";
  return { id: `${party.kind} ${title(party)}`, label: party.name, caption: CAPTIONS[party.kind], frame: party.namespace, style };
}

function serviceVertex(service) {
  const [name] = service.split(":");
  const [frame, label] = name.split("/");
  return { id: `service ${name}`, label, caption: "Service", frame, style: "service" };
}

function groupVertex({ namespace, kind }) {
  if (namespace) return { id: `namespace ${namespace}`, label: namespace, style: "group", unit: "workload", namespace };
  const isOwn = kind === "node" || kind === "dns";
  return { id: isOwn ? "nodes" : "external", label: isOwn ? "Nodes" : "External", style: "group external", unit: "name" };
}

// Whether an edge passes through the vertex `id`.
function touches(edge, id) {
  const ends = [edge.client, edge.server].flatMap((party) => [partyVertex(party), groupVertex(party)]);
  return ends.some((vertex) => vertex.id === id) || (edge.service && serviceVertex(edge.service).id === id);
}

function connect(edges, vertexOf, hasServices) {
  const [vertices, arcs] = [new Map(), new Map()];
  const add = (vertex) => entry(vertices, vertex.id, () => ({ ...vertex, members: new Set(), ports: new Set(), edges: [] }));
  for (const edge of edges) {
    const stops = [edge.client, edge.server].map((party) => {
      const vertex = add(vertexOf(party));
      vertex.members.add(title(party));
      vertex.edges.push(edge);
      return vertex;
    });
    stops[1].ports.add(edge.protocol === "TCP" ? String(edge.port) : portOf(edge));
    if (stops[0] === stops[1] && stops[0].unit && edge.verdict === "allowed") continue;
    if (hasServices && edge.service && edge.server.kind !== "service") {
      stops.splice(1, 0, add(serviceVertex(edge.service)));
      stops[1].ports.add(edge.service.split(":")[1] ?? "");
    }
    const outcome = outcomeOf(edge);
    for (const [index, to] of stops.slice(1).entries()) {
      const from = stops[index];
      const id = `${from.id} ${to.id} ${outcome}`;
      entry(arcs, id, () => ({ id, from, to, outcome, edges: [] })).edges.push(edge);
    }
  }
  return { vertices: [...vertices.values()], arcs: [...arcs.values()] };
}

// The edges are ordered by their outcome, so denials come first.
const byImportance = (one, other) => one.edges[0].rank - other.edges[0].rank || other.edges.length - one.edges.length || compare(one.id, other.id);

// The selected `namespace` and the vertex in `focus` are never grouped.
function buildGraph(edges, namespace, focus, hasServices) {
  const notes = hasServices ? [] : ["Select a box to see its Services."];
  let graph = connect(edges, partyVertex, hasServices);
  if (graph.vertices.length > DETAILED_MAX) graph = connect(edges, partyVertex, false);
  if (graph.vertices.length > DETAILED_MAX) {
    const isOpen = (party) => (party.namespace === namespace && !focus) || [partyVertex(party).id, groupVertex(party).id].includes(focus);
    const grouped = (party) => (isOpen(party) ? partyVertex(party) : groupVertex(party));
    graph = connect(edges, grouped, false);
    notes.push("Select a group to open it, or search for a name.");
    if (graph.vertices.length > GROUPED_MAX) {
      const kept = new Set([focus, ...graph.vertices.sort(byImportance).slice(0, GROUPED_MAX - 1).map((vertex) => vertex.id)]);
      const rest = { id: "rest", label: "All others", style: "group external", unit: "name" };
      graph = connect(edges, (party) => (kept.has(grouped(party).id) ? grouped(party) : rest), false);
    }
  }
  if (graph.arcs.length > ARCS_MAX) {
    notes.push(`${ARCS_MAX} of ${count(graph.arcs.length, "arrow")} are drawn, denials first. The table has all.`);
    graph.arcs = graph.arcs.sort(byImportance).slice(0, ARCS_MAX);
  }
  for (const list of [graph.vertices, graph.arcs]) list.sort((one, other) => one.id.localeCompare(other.id, "en", { numeric: true }));
  return { ...graph, notes };
}
