// The drawing of the map.

// The characters in a line of a name, of which a box has two, and in its caption.
const LINE_MAX = 24;
const CAPTION_MAX = 28;
const WIDTH_MAX = 7 * COLUMN_WIDTH;
// A wider map scrolls, so that its text stays legible.
const SCALE_MIN = 0.72;

// Each Service takes a column, so they are left out if the text would become too small.
function arrange(edges, namespace, focus) {
  const arranged = (hasServices) => {
    const graph = buildGraph(edges, namespace, focus, hasServices);
    return { graph, ...layOut(graph) };
  };
  const detailed = arranged(true);
  return detailed.width <= WIDTH_MAX ? detailed : arranged(false);
}

function drawMap(edges, namespace, focus, select) {
  const { graph, width, height, frames } = arrange(edges, namespace, focus);
  const arcs = new Map(graph.arcs.map((arc) => [arc, drawArc(arc)]));
  const highlight = (vertex) => arcs.forEach((element, arc) => element.classList.toggle("dim", Boolean(vertex) && arc.from !== vertex && arc.to !== vertex));
  const vertices = graph.vertices.map((vertex) => drawVertex(vertex, captionOf(vertex, frames.length > 0), select, highlight));
  const label = "Service map. The arrow keys move between its boxes and arrows, and the table below has the same edges.";
  const drawing = svg("svg", { viewBox: `0 0 ${width} ${height}`, role: "group", "aria-label": label }, frames.map(drawFrame), [...arcs.values()], vertices);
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

function drawFrame({ name, ...area }) {
  return svg("g", { class: "frame" }, svg("rect", { ...area, rx: 8 }), svg("text", { x: area.x + 8, y: area.y + 14 }, name));
}

// Without frames, the caption also has the namespace.
function captionOf({ unit, members, caption, frame, ports }, hasFrames) {
  if (unit) return count(members.size, unit);
  const sorted = [...ports].sort((one, other) => one.localeCompare(other, "en", { numeric: true }));
  return [!hasFrames && frame, caption, sorted.join(", ")].filter(Boolean).join(" · ");
}

// Breaks a name after a separator if it can. Of a longer one, the first line loses its middle, because names differ at their end.
function linesOf(name) {
  if (name.length <= LINE_MAX) return [name];
  const earliest = name.length - LINE_MAX;
  const breaks = [...name.matchAll(/[-._:]/g)].map((match) => match.index + 1).filter((at) => at >= earliest && at < name.length);
  const at = breaks.findLast((at) => at <= LINE_MAX) ?? earliest;
  const first = name.slice(0, at);
  return [first.length > LINE_MAX ? `${first.slice(0, 8)}…${first.slice(9 - LINE_MAX)}` : first, name.slice(at)];
}

function drawVertex(vertex, caption, select, highlight) {
  const { id, label, style, x, y } = vertex;
  const box = svg("rect", { ...BOX, x: x - BOX.width / 2, y: y - BOX.height / 2, rx: style === "service" ? 16 : 4 });

  const rows = linesOf(label).map((text) => ({ text, style: "name" }));
  if (caption) rows.push({ text: caption.length > CAPTION_MAX ? `${caption.slice(0, CAPTION_MAX - 1)}…` : caption, style: "muted" });
  const texts = rows.map(({ text, style }, row) => svg("text", { x, y: y + 4 + 13.5 * (row - (rows.length - 1) / 2), class: style }, text));

  const [enter, leave] = [() => highlight(vertex), () => highlight(null)];
  const button = mapButton(id, `vertex ${style}`, `${vertex.frame ? `${vertex.frame}/` : ""}${label} ${caption}`.trim(), () => select(vertex), box, texts);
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
