// The table of edges, and the dialog with their connections.

const verdictCell = (edge) => styled(outcomeOf(edge), edge.server.kind === "service" ? "no endpoint" : outcomeOf(edge));
const ruleCell = (edge) => ruleOf(edge) || styled("muted", edge.own_node ? "own node" : "none");

function edgeTable(key, edges) {
  const headings = ["Client and server", "Service", "Port", "Verdict", "Rule", "Connections", "Sent", "Received", "Last seen"];
  return table(key, headings, edges, (edge) => {
    const name = `${title(edge.client)} → ${title(edge.server)}`;
    const traffic = [NUMBERS.format(edge.connections), bytes(edge.bytes_sent), bytes(edge.bytes_received), time(edge.last)];
    return [link(edge.key, name, () => showDetails(name, [edge])), edge.service, portOf(edge), verdictCell(edge), ruleCell(edge), ...traffic];
  });
}

async function showDetails(heading, edges) {
  const [dialog, list] = [byId("details"), html("div", { id: "connections" }, "Loading…")];
  const close = html("button", { click: () => dialog.close() }, "Close");
  show(dialog, html("div", { class: "controls" }, html("h2", {}, heading), close), card(edgeTable(heading, edges)), card(html("h2", {}, "Latest connections"), list));
  if (!dialog.open) dialog.showModal();
  try {
    const connections = await loadConnections(edges, byId("period").value);
    const headings = ["Start", "Client", "Server", "Node", "Verdict", "Sent", "Received", ""];
    const none = "None is among the latest ones. Nodes keep the sums for longer than single connections.";
    show(list, connections.length ? table(`connections ${heading}`, headings, connections, connectionCells) : none);
  } catch (error) {
    show(list, styled("denied", error.message));
  }
}

function connectionCells(connection) {
  const { client, server, source, destination } = connection;
  return [
    time(connection.first),
    [connection.client_pod ?? client.name, " ", styled("muted", source)],
    [connection.server_pod ?? server.name, " ", styled("muted", destination)],
    connection.node,
    verdictCell(connection),
    bytes(connection.bytes_sent),
    bytes(connection.bytes_received),
    !snapshot && connection.port > 0 && link(source, "Explain", () => explainConnection(connection)),
  ];
}

function explainConnection({ source, destination, server, port, protocol }) {
  const form = byId("question");
  const address = (socket) => socket.replace(/^\[|\]?:\d+$/g, "");
  const values = { from: address(source), to: server.kind === "domain" ? server.name : address(destination), port, protocol };
  for (const [name, value] of Object.entries(values)) form.elements[name].value = value;
  byId("details").close();
  location.hash = "explain";
  form.requestSubmit();
}
