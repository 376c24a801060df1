// Positions for a graph. Each vertex gets its center `x` and `y`, and each arc its `path` and the `head` of its arrow.

const BOX = { width: 176, height: 46 };
// Columns share the width of the screen, within these bounds.
const COLUMN_WIDTH = 208;
const COLUMN_WIDTH_MAX = 300;
const SCREEN_WIDTH = 1360;
const COLUMNS_MAX = 11;
const ROW_HEIGHT = 54;
const LANE_HEIGHT = 12;
const MARGIN = 24;
// The room for a frame's title, and between two frames.
const FRAME = { title: 18, gap: 8 };
// Short columns are centered within this height, so that a tall one does not push them out of view.
const SCREEN_HEIGHT = 720;

// Returns the size of the drawing, and its frames. Clients stand left of their servers, unless the graph is too dense or too deep.
function layOut({ vertices, arcs }) {
  const between = arcs.filter((arc) => arc.from !== arc.to);
  const depth = assignColumns(vertices, between);
  const spans = between.reduce((sum, arc) => sum + Math.abs(arc.to.column - arc.from.column), 0);
  const size = depth > COLUMNS_MAX || spans > 4 * vertices.length ? inRing(vertices, between) : inColumns(vertices, between, depth);
  for (const arc of arcs.filter((arc) => arc.from === arc.to)) {
    const [x, y] = [arc.to.x + 4 * shiftOf(arc), arc.to.y - BOX.height / 2];
    Object.assign(arc, { path: `M${x - 11},${y} c0,-14 22,-14 22,0`, head: { x: x + 11, y, angle: 80 } });
  }
  return size;
}

// Keeps apart the arcs that differ only in their outcome.
const shiftOf = (arc) => ({ allowed: 0, denied: 9, audited: -9, unanswered: -14 })[arc.outcome];

// Takes the longest path to each vertex, without the arcs that close a cycle. Returns the number of columns.
function assignColumns(vertices, arcs) {
  const [order, seen] = [[], new Set()];
  const servers = (vertex) => arcs.filter((arc) => arc.from === vertex).map((arc) => arc.to);
  const visit = (vertex) => {
    if (seen.has(vertex)) return;
    seen.add(vertex);
    servers(vertex).forEach(visit);
    order.unshift(Object.assign(vertex, { column: 0 }));
  };
  const sources = vertices.filter((vertex) => !arcs.some((arc) => arc.to === vertex));
  [...sources, ...vertices].forEach(visit);
  for (const [index, vertex] of order.entries()) {
    for (const server of servers(vertex).filter((server) => order.indexOf(server) > index)) {
      server.column = Math.max(server.column, vertex.column + 1);
    }
  }
  for (const source of sources.filter((source) => servers(source).length)) {
    source.column = Math.min(...servers(source).map((server) => server.column)) - 1;
  }
  return Math.max(...vertices.map((vertex) => vertex.column)) + 1;
}

function inColumns(vertices, arcs, depth) {
  const columns = Array.from({ length: depth }, () => []);
  const place = (item, height) => columns[item.column].push(Object.assign(item, { height, neighbors: [] }));
  vertices.forEach((vertex) => place(vertex, ROW_HEIGHT));
  // An arc gets a lane in each column that it crosses, so that it passes no box.
  for (const arc of arcs) {
    arc.step = Math.sign(arc.to.column - arc.from.column);
    arc.stops = [arc.from];
    while (arc.stops.at(-1) !== arc.to) {
      const last = arc.stops.at(-1);
      const next = last.column + arc.step === arc.to.column ? arc.to : { column: last.column + arc.step, frame: arc.from.frame };
      if (next !== arc.to) place(next, LANE_HEIGHT);
      last.neighbors.push(next);
      next.neighbors.push(last);
      arc.stops.push(next);
    }
  }
  const bands = stackBands(columns);
  const columnWidth = Math.max(COLUMN_WIDTH, Math.min(COLUMN_WIDTH_MAX, SCREEN_WIDTH / depth));
  const stack = (column) => {
    for (const band of bands) {
      const items = column.filter((item) => bandOf(item) === band.id);
      let top = band.top + Math.max(0, (Math.min(band.height, SCREEN_HEIGHT) - heightOf(items)) / 2);
      for (const item of items) {
        [item.x, item.y] = [(item.column + 0.5) * columnWidth, top + item.height / 2];
        top += item.height;
      }
    }
  };
  columns.forEach(stack);
  // Sorting by the mean position of the neighbors on alternating sides removes most crossings.
  for (const step of [1, -1, 1, -1, 1]) {
    const mean = (item) => {
      const before = item.neighbors.filter((other) => other.column + step === item.column);
      return before.length ? before.reduce((sum, other) => sum + other.y, 0) / before.length : item.y;
    };
    for (const column of step > 0 ? columns : [...columns].reverse()) stack(column.sort((one, other) => mean(one) - mean(other)));
  }
  arcs.forEach(traceLanes);
  const frames = bands.filter((band) => band.name).map((band) => frameAround(band, vertices));
  return { width: depth * columnWidth, height: Math.max(...bands.map((band) => band.top + band.height)) + FRAME.gap, frames };
}

const heightOf = (items) => items.reduce((sum, item) => sum + item.height, 0);

// What has no namespace gets a band without a frame in each column.
const bandOf = (item) => item.frame ?? item.column;

// Gives each namespace a band that is as high as its fullest column. Bands share their rows if their columns differ.
function stackBands(columns) {
  const all = columns.flat();
  const bands = [...new Set(all.map(bandOf))].map((id) => {
    const items = all.filter((item) => bandOf(item) === id);
    const own = items.map((item) => item.column);
    const height = Math.max(...own.map((column) => heightOf(items.filter((item) => item.column === column))));
    const used = [...columns.keys()].filter((column) => column >= Math.min(...own) && column <= Math.max(...own));
    return { id, name: items[0].frame, height, columns: used };
  });
  bands.sort((one, other) => compare(!one.name, !other.name) || other.columns.length - one.columns.length || compare(one.name, other.name));

  const bottoms = columns.map(() => 0);
  for (const band of bands) {
    band.top = Math.max(...band.columns.map((column) => bottoms[column])) + FRAME.gap + (band.name ? FRAME.title : 0);
    for (const column of band.columns) bottoms[column] = band.top + band.height;
  }
  return bands;
}

function frameAround({ name, top, height }, vertices) {
  const centers = vertices.filter((vertex) => vertex.frame === name).map((vertex) => vertex.x);
  const x = Math.min(...centers) - BOX.width / 2 - FRAME.gap;
  const width = Math.max(...centers) + BOX.width / 2 + FRAME.gap - x;
  return { name, x, y: top - FRAME.title, width, height: height + FRAME.title };
}

function traceLanes(arc) {
  const half = (arc.step * BOX.width) / 2;
  const level = (stop) => stop.y + (stop.id ? shiftOf(arc) + (arc.step < 0 ? 5 : 0) : 0);
  const curves = arc.stops.slice(1).map((to, index) => {
    const from = arc.stops[index];
    const middle = (from.x + to.x) / 2 - 4 * arc.step;
    return `${from.x + half},${level(from)} C${middle},${level(from)} ${middle},${level(to)} ${to.x - half - 7 * arc.step},${level(to)}`;
  });
  arc.path = `M${curves.join(" L")}`;
  arc.head = { x: arc.to.x - half, y: level(arc.to), angle: arc.step > 0 ? 0 : 180 };
}

// Two bows of boxes that face each other, with all arcs between them.
function inRing(vertices, arcs) {
  const rows = Math.ceil(vertices.length / 2);
  const [width, height] = [6 * COLUMN_WIDTH, rows * ROW_HEIGHT + 2 * MARGIN];
  for (const [index, vertex] of vertices.entries()) {
    const latitude = (2 * (index % rows) + 1) / rows - 1;
    vertex.side = index < rows ? -1 : 1;
    vertex.x = width / 2 + (vertex.side * (width - COLUMN_WIDTH) * Math.sqrt(1 - 0.6 * latitude ** 2)) / 2;
    vertex.y = height / 2 + latitude * (height / 2 - MARGIN);
  }
  for (const arc of arcs) {
    const { from, to } = arc;
    const reach = from.side === to.side ? 70 + Math.abs(from.y - to.y) / 2 : 260;
    const inward = (vertex, distance) => vertex.x - vertex.side * (BOX.width / 2 + distance);
    const [start, end] = [from.y + shiftOf(arc) - 5, to.y + shiftOf(arc) + 3];
    arc.path = `M${inward(from, 0)},${start} C${inward(from, reach)},${start} ${inward(to, reach)},${end} ${inward(to, 7)},${end}`;
    arc.head = { x: inward(to, 0), y: end, angle: to.side > 0 ? 0 : 180 };
  }
  return { width, height, frames: [] };
}
