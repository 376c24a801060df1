// Elements and formats. Children that are strings always become text.

const PAGE_LEN = 50;

const byId = (id) => document.getElementById(id);
const html = (tag, ...rest) => fill(document.createElement(tag), ...rest);
const svg = (tag, ...rest) => fill(document.createElementNS("http://www.w3.org/2000/svg", tag), ...rest);
const present = (children) => children.flat(Infinity).filter((child) => child || child === 0);

// An attribute whose value is a function listens to the event of that name.
function fill(element, attributes = {}, ...children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name, value);
    else element.setAttribute(name, value);
  }
  element.append(...present(children));
  return element;
}

// Replaces the children, and keeps the keyboard focus on the element with the same `data-key`.
function show(parent, ...children) {
  const key = parent.contains(document.activeElement) && document.activeElement.dataset.key;
  parent.replaceChildren(...present(children));
  if (key) parent.querySelector(`[data-key="${CSS.escape(key)}"]`)?.focus({ preventScroll: true });
}

const link = (key, text, click) => html("button", { class: "link", "data-key": key, click }, text);
const styled = (style, text) => html("span", { class: style }, text);
const card = (...children) => html("div", { class: "card" }, children);
const empty = (heading, text, ...more) => html("div", { class: "empty" }, html("h2", {}, heading), html("p", {}, text), more);

// The number of rows that the user has opened in each table.
const tableLengths = new Map();

function table(key, headings, items, cells) {
  const container = html("div");
  const draw = () => {
    const length = tableLengths.get(key) ?? PAGE_LEN;
    const extend = () => {
      tableLengths.set(key, length * 4);
      draw();
    };
    const rows = items.slice(0, length).map((item) => html("tr", {}, cells(item).map((cell) => html("td", {}, cell))));
    const head = html("thead", {}, html("tr", {}, headings.map((heading) => html("th", { scope: "col" }, heading))));
    const more = items.length > length && link(`more ${key}`, `Show more of ${count(items.length, "row")}`, extend);
    show(container, html("table", {}, head, html("tbody", {}, rows)), more);
  };
  draw();
  return container;
}

const NUMBERS = new Intl.NumberFormat("en");
const TIMES = new Intl.DateTimeFormat("en", { month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });

const count = (number, noun) => `${NUMBERS.format(number)} ${noun}${number === 1 ? "" : "s"}`;
const time = (value) => TIMES.format(new Date(value));
const compare = (one, other) => (one < other ? -1 : Number(one > other));

function bytes(number) {
  const power = Math.min(4, Math.floor(Math.log10(number || 1) / 3));
  return `${Number((number / 1000 ** power).toPrecision(3))} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

function duration(seconds) {
  const [length, unit] = [[86400, "day"], [3600, "hour"], [60, "minute"], [1, "second"]].find(([each]) => seconds % each === 0);
  return count(seconds / length, unit);
}

// Returns the value of `key`, which `create` supplies the first time.
function entry(map, key, create) {
  if (!map.has(key)) map.set(key, create());
  return map.get(key);
}
