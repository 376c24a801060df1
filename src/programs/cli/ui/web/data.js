// The data, from the server or from the exported file.

const { since: initialPeriod, snapshot } = JSON.parse(byId("data").textContent);

async function request(name, query = {}) {
  if (snapshot) return snapshot[name === "flows" ? (query.edges ? "edges" : "connections") : name];
  const headers = { Authorization: `Bearer ${sessionStorage.getItem("token")}` };
  const response = await fetch(`api/${name}?${new URLSearchParams(query)}`, { headers }).catch(() => {
    throw new Error("`weft ui` does not answer. Start it again, and open the address that it prints.");
  });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

const title = (party) => (party.namespace ? `${party.namespace}/${party.name}` : party.name);
const portOf = (edge) => (edge.port ? `${edge.protocol} ${edge.port}` : edge.protocol);
const outcomeOf = (edge) => (edge.verdict === "allowed" && !edge.answered ? "unanswered" : edge.verdict);

// A connection has the same key as its edge.
const keyOf = (edge) => [title(edge.client), title(edge.server), edge.service, portOf(edge), outcomeOf(edge), ruleOf(edge)].join(" ");

// Returns the directions and rules that have led to the verdict.
function decidingRules(edge) {
  const sides = ["egress", "ingress"].map((direction) => [direction, edge[direction]]);
  return sides.filter(([, rule]) => rule && (rule.denies || edge.verdict === "allowed"));
}

function ruleOf(edge) {
  const describe = ([direction, { policies, index }]) =>
    index === null ? `no ${direction} rule of ${policies.join(", ")}` : `${policies[0]} ${direction}[${index}]`;
  return decidingRules(edge).map(describe).join("; ");
}

// The order in which outcomes deserve attention.
const OUTCOMES = ["denied", "audited", "allowed", "unanswered"];

async function loadEdges(period) {
  const report = await request("flows", { edges: true, labels: false, since_s: period });
  for (const edge of report.edges) Object.assign(edge, { key: keyOf(edge), rank: OUTCOMES.indexOf(outcomeOf(edge)) });
  report.edges.sort((one, other) => one.rank - other.rank);
  return report;
}

// Returns the names, addresses and labels of each workload's pods, by the workload's title.
async function loadPods() {
  const terms = new Map();
  for (const { name, addresses, workload } of await request("pods")) {
    const labels = Object.entries(workload.labels ?? {}).map(([key, value]) => `${key}=${value}`);
    const own = entry(terms, title(workload), () => new Set());
    for (const term of [name, `${workload.namespace}/${name}`, ...addresses, ...labels]) own.add(term.toLowerCase());
  }
  return terms;
}

// Returns the latest connections of these edges. The nodes filter by whatever all the edges have in common.
async function loadConnections(edges, period) {
  const query = { since_s: period, max: 500 };
  for (const field of ["client", "server", "service", "port", "verdict"]) {
    const values = new Set(edges.map((edge) => (edge[field]?.name ? title(edge[field]) : edge[field])));
    if (values.size === 1 && !values.has(undefined)) [query[field]] = values;
  }
  const keys = new Set(edges.map((edge) => edge.key));
  const { connections } = await request("flows", query);
  return connections.filter((connection) => keys.has(keyOf(connection))).reverse();
}
