// The nodes, the policies, and the explanation of a connection.

const lines = (style, texts) => texts.map((text) => html("div", { class: style }, text));

function drawNodes(nodes) {
  const problems = (node) => node.health?.problems ?? [node.error];
  const ordered = [...nodes].sort((one, other) => problems(other).length - problems(one).length);
  const nodeCells = (node) => [
    node.name,
    styled(node.state === "alive" ? "good" : "denied", node.state),
    node.underlay,
    lines("", node.leases),
    node.health?.pods,
    node.health && (node.health.fast_path ? "kernel" : "userspace"),
    node.health && (node.health.flow_log ? "on" : "off"),
    [problems(node).length ? lines("denied", problems(node)) : "none", lines("muted", node.health?.notes ?? [])],
  ];
  const links = nodes.flatMap((node) => Object.entries(node.health?.links ?? {}).map(([to, path]) => ({ ...path, from: node.name, to })));
  links.sort((one, other) => compare(one.state, other.state));
  const linkCells = (path) => [
    `${path.from} → ${path.to}`,
    styled({ up: "good", down: "denied" }[path.state] ?? "muted", path.state),
    path.via ?? "direct",
    path.rtt_us !== null && `${(path.rtt_us / 1000).toFixed(1)} ms`,
    path.loss !== null && `${Math.round(path.loss * 100)}%`,
    path.mtu,
  ];
  const headings = ["Node", "State", "Address", "Subnets", "Pods", "Data path", "Flow log", "Problems"];
  show(
    byId("nodes-view"),
    card(html("h2", {}, count(nodes.length, "node")), table("nodes", headings, ordered, nodeCells)),
    links.length > 0 && card(html("h2", {}, "Links"), table("links", ["From and to", "State", "Path", "Round trip", "Loss", "MTU"], links, linkCells)),
  );
}

function drawPolicies(all, edges, namespace) {
  const policies = all.filter((policy) => !namespace || policy.namespace === namespace || policy.pods.some((pod) => pod.startsWith(`${namespace}/`)));
  const decided = new Map();
  for (const edge of edges) {
    for (const name of new Set(decidingRules(edge).flatMap(([, rule]) => rule.policies))) entry(decided, name, () => []).push(edge);
  }
  const traffic = (policy, verdict) => {
    const found = (decided.get(title(policy)) ?? []).filter((edge) => edge.verdict === verdict);
    const name = `${title(policy)}: ${verdict}`;
    const text = `${count(found.reduce((sum, edge) => sum + edge.connections, 0), "connection")} on ${count(found.length, "edge")}`;
    return found.length ? link(name, styled(verdict, text), () => showDetails(name, found)) : styled("muted", "none");
  };
  const cells = (policy) => [
    title(policy),
    policy.namespace ? policy.kind : `${policy.kind} (${policy.tier})`,
    styled(policy.pods.length ? "" : "audited", count(policy.pods.length, "pod")),
    ["ingress", "egress"].filter((direction) => policy[direction]).map((direction) => `${policy[direction].rules.length} ${direction}`).join(", "),
    ...["allowed", "denied", "audited"].map((verdict) => traffic(policy, verdict)),
  ];
  const none = empty("No policies", "All connections are allowed. This command writes policies for the recorded traffic:", html("pre", {}, "weft policy suggest"));
  const headings = ["Policy", "Kind", "Selects", "Rules", "Allowed", "Denied", "Audited"];
  show(byId("policies-view"), card(policies.length ? table("policies", headings, policies, cells) : none));
}

async function explain(event) {
  event.preventDefault();
  show(byId("answer"), "Loading…");
  try {
    const { answer, details } = await request("explain", [...new FormData(event.target)].map(([name, value]) => [name, value.trim()]));
    const facts = {
      From: details.from,
      To: details.to,
      Service: answer.service,
      Source: details.source,
      Egress: answer.egress?.reason,
      Ingress: answer.ingress?.reason,
      Notes: details.notes.length > 0 && lines("", details.notes),
    };
    const cells = ({ endpoint, pod, node, state, why }) => [endpoint, pod, node, state, why];
    show(
      byId("answer"),
      html("h2", { class: answer.verdict === "forward" ? "good" : "denied" }, `${answer.verdict}: ${answer.reason}`),
      html("dl", {}, Object.entries(facts).map(([name, text]) => text && [html("dt", {}, name), html("dd", {}, text)])),
      details.candidates.length > 0 && table("endpoints", ["Endpoint", "Pod", "Node", "State", "Note"], details.candidates, cells),
    );
  } catch (error) {
    show(byId("answer"), styled("denied", error.message));
  }
}
