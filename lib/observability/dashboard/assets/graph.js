// Draws who calls whom: one node for each workload or service, and one edge for each caller and service.

import { SYMBOLS, byId, element, more, note, perSecond, percent, show, styled, svg } from "./elements.js";
import { layOut } from "./layout.js";

const NODE_PX = { min: 150, max: 260 };
const GAP_PX = { min: 104, max: 260 };
const LABEL_PX = 44; // An edge runs straight for so long under its label.
const HEAD_PX = 7;

export const callerName = (caller) => caller || "clients without a sidecar";

/** `opened` is the value of the pressed button: JSON with a caller, a service or both. */
export function showGraph({ graph }, opened) {
  show("graph-more", more(graph));
  if (!graph.rows.length) return show("graph", note("No calls have been counted. They appear when a sidecar or a gateway carries them."));

  // The order of the rows follows their health. The drawing must not.
  const edges = graph.rows.map(({ caller, service, figures }) => ({ from: caller, to: service, figures }));
  edges.sort((a, b) => a.from.localeCompare(b.from) || a.to.localeCompare(b.to));

  const { nodes, chains, columnCount, height } = layOut(edges);
  const grid = gridOf(columnCount, byId("graph").clientWidth);
  const { caller, service } = JSON.parse(opened || "{}");
  const isOpened = ({ from, to }) => from === (caller ?? from) && to === (service ?? to);

  const lines = edges.map((edge, at) => drawEdge(edge, chains[at], grid, isOpened(edge)));
  const buttons = [
    ...[...nodes].map(([name, box]) => placed(nodeButton(name, edges, grid), box, grid)),
    ...edges.map((edge, at) => placed(edgeButton(edge), chains[at][1], grid)),
  ];
  buttons.forEach((button) => (button.ariaPressed = button.value === opened));

  const drawing = svg("svg", { width: grid.width, height, "aria-hidden": true }, lines);
  show("graph", styled(element("div", { className: "graph" }, drawing, buttons), { width: `${grid.width}px` }));
}

/** The columns fill the `available` width within their limits. A wider graph scrolls. */
function gridOf(columnCount, available) {
  const widthOf = (node, gap) => Math.ceil(columnCount / 2) * node + Math.floor(columnCount / 2) * gap;
  const scale = available / widthOf(NODE_PX.min, GAP_PX.min);
  const [node, gap] = [NODE_PX, GAP_PX].map(({ min, max }) => Math.floor(Math.min(max, min * Math.max(1, scale))));

  return { node, width: widthOf(node, gap), centre: ({ column }) => node / 2 + (column * (node + gap)) / 2 };
}

const placed = (button, box, grid) => styled(button, { left: `${grid.centre(box)}px`, top: `${box.y}px` });

function drawEdge({ figures: { health, rate } }, boxes, grid, isOpened) {
  const halfWidth = ({ column }) => (column % 2 ? LABEL_PX : grid.node) / 2;
  let path = "";
  let tip;

  boxes.slice(1).forEach((to, at) => {
    const from = boxes[at];
    const direction = Math.sign(to.column - from.column);
    const start = grid.centre(from) + direction * halfWidth(from);
    tip = { x: grid.centre(to) - direction * halfWidth(to), y: to.y, back: -direction * HEAD_PX };

    const end = to.kind === "node" ? tip.x + tip.back : tip.x;
    const middle = (start + end) / 2;
    path += `${at ? "L" : "M"}${start} ${from.y} C${middle} ${from.y} ${middle} ${to.y} ${end} ${to.y} `;
  });

  const head = `${tip.x},${tip.y} ${tip.x + tip.back},${tip.y - 4} ${tip.x + tip.back},${tip.y + 4}`;
  const line = svg("path", { d: path, "stroke-width": 1 + Math.round(Math.log10(1 + rate)) / 2 });
  return svg("g", { class: `arrow ${health} ${isOpened ? "" : "faded"}` }, line, svg("polygon", { points: head }));
}

function edgeButton({ from, to, figures: { health, rate, error_share } }) {
  const text = error_share > 0 ? `${SYMBOLS[health]} ${percent(error_share)}` : rate ? perSecond(rate) : SYMBOLS[health];
  const title = `${callerName(from)} calls ${to}: ${perSecond(rate)}, ${percent(error_share ?? 0)} errors`;
  const value = JSON.stringify({ caller: from, service: to });

  return element("button", { className: `edge ${health}`, value, title, ariaLabel: title }, text);
}

/** A service opens the calls that it gets. A mere caller opens those that it makes. */
function nodeButton(name, edges, grid) {
  const healths = edges.filter(({ to }) => to === name).map(({ figures }) => figures.health);
  const problem = ["failing", "degraded"].find((health) => healths.includes(health));
  const value = JSON.stringify(healths.length ? { service: name } : { caller: name });

  const [first, second] = name ? name.split("/") : ["without a sidecar", "clients"];
  const texts = [element("b", {}, problem ? `${SYMBOLS[problem]} ` : "", second ?? first), second && element("small", {}, ` ${first}`)];
  const className = `node ${healths.length ? "service" : ""} ${problem ?? ""}`;
  return styled(element("button", { className, value, title: callerName(name), ariaLabel: callerName(name) }, texts), { width: `${grid.node}px` });
}
