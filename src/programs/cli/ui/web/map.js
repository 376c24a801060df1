// The drawing of the map.

const LABEL_MAX = 19;
// A wider map scrolls, so that its text stays legible.
const SCALE_MIN = 0.72;

function drawMap(edges, namespace, focus, select) {
  const graph = buildGraph(edges, namespace, focus);
  const { width, height } = layOut(graph);
  const arcs = new Map(graph.arcs.map((arc) => [arc, drawArc(arc)]));
  const highlight = (vertex) => arcs.forEach((element, arc) => element.classList.toggle("dim", Boolean(vertex) && arc.from !== vertex && arc.to !== vertex));
  const vertices = graph.vertices.map((vertex) => drawVertex(vertex, select, highlight));
  const label = "Service map. The arrow keys move between its boxes and arrows, and the table below has the same edges.";
  const drawing = svg("svg", { viewBox: `0 0 ${width} ${height}`, role: "group", "aria-label": label }, [...arcs.values()], vertices);
  Object.assign(drawing.style, { maxWidth: `${width}px`, minWidth: `${SCALE_MIN * width}px` });
  addArrowKeys(drawing, [...vertices, ...arcs.values()]);
  show(byId("drawing"), drawing);
  const samples = { allowed: "───", denied: "╌╌╌", audited: "─·─", unanswered: "·····" };
  show(byId("legend"), Object.entries(samples).map(([outcome, line]) => styled(outcome, `${line} ${outcome}`)), graph.notes.join(" "));
}

function mapButton(key, style, label, click, ...children) {
  return svg("g", { class: style, role: "button", tabindex: -1, "data-key": key, "aria-label": label, click }, svg("title", {}, label), children);
}

function drawArc({ id, from, to, outcome, edges, path, head }) {
  const name = `${from.label} → ${to.label}`;
  const ports = [...new Set(edges.map(portOf))].slice(0, 5).join(", ");
  const tip = svg("path", { class: "head", d: "M0,0 l-9,-4.5 v9 z", transform: `translate(${head.x} ${head.y}) rotate(${head.angle})` });
  const lines = ["target", "line"].map((style) => svg("path", { class: style, d: path }));
  return mapButton(id, `arc ${outcome}`, `${name}, ${outcome}: ${ports}`, () => showDetails(name, edges), lines, tip);
}

function drawVertex(vertex, select, highlight) {
  const { id, label, style, x, y } = vertex;
  const caption = vertex.caption ?? count(vertex.members.size, vertex.unit);
  // Names often differ only at their end.
  const shorten = (text) => (text.length > LABEL_MAX ? `${text.slice(0, 9)}…${text.slice(-9)}` : text);
  const box = svg("rect", { ...BOX, x: x - BOX.width / 2, y: y - BOX.height / 2, rx: style === "service" ? BOX.height / 2 : 5 });
  const texts = [svg("text", { x, y: y - 2 }, shorten(label)), svg("text", { x, y: y + 12, class: "muted" }, shorten(caption))];
  const [enter, leave] = [() => highlight(vertex), () => highlight(null)];
  const button = mapButton(id, `vertex ${style}`, `${label} (${caption})`, () => select(vertex), box, texts);
  return fill(button, { mouseenter: enter, focus: enter, mouseleave: leave, blur: leave });
}

// The whole map is one stop for the Tab key.
function addArrowKeys(drawing, items) {
  items[0].tabIndex = 0;
  for (const item of items) item.addEventListener("focus", () => items.forEach((other) => (other.tabIndex = other === item ? 0 : -1)));
  drawing.addEventListener("keydown", (event) => {
    const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
    if (step) items.at((items.indexOf(event.target) + step) % items.length).focus();
    else if (event.key === "Enter" || event.key === " ") event.target.dispatchEvent(new Event("click"));
    else return;
    event.preventDefault();
  });
}
