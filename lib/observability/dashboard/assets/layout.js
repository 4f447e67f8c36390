// Lays a directed graph out in columns, so that calls go from left to right (after Sugiyama, Tagawa and Toda, 1981).
//
// Nodes stand in the even columns. An edge has a box in each column between its ends: the first one for its label, the others only
// to pass. So no label overlaps another, and no edge runs through a node.

const HEIGHT_PX = { node: 30, label: 24, passage: 8 };
const SWEEPS = 4;

/** Takes edges with the names `from` and `to`. Returns the box of each node and the boxes along each edge, each with `column` and `y`. */
export function layOut(edges) {
  const nodes = new Map([...ranks(edges)].map(([name, rank]) => [name, box("node", 2 * rank)]));
  const chains = edges.map(({ from, to }) => chain(nodes.get(from), nodes.get(to)));
  const boxes = [...new Set([...nodes.values(), ...chains.flat()])];
  const columnCount = 1 + Math.max(...boxes.map(({ column }) => column));
  const columns = Array.from({ length: columnCount }, (_, at) => boxes.filter(({ column }) => column === at));

  // The last pass centres each caller beside its services.
  columns.forEach(stack);
  for (let sweep = 0; sweep < SWEEPS; sweep++) {
    columns.forEach((column) => align(column, -1));
    [...columns].reverse().forEach((column) => align(column, 1));
  }

  const top = Math.min(...boxes.map(({ y, height }) => y - height / 2));
  boxes.forEach((one) => (one.y = Math.round(one.y - top)));
  return { nodes, chains, columnCount, height: Math.max(...boxes.map(({ y, height }) => y + height / 2)) };
}

const box = (kind, column) => ({ kind, column, y: 0, height: HEIGHT_PX[kind], neighbours: [] });

/** The length of the longest path to each node. An edge that would close a cycle does not count. */
function ranks(edges) {
  const targets = new Map(edges.flatMap(({ from, to }) => [from, to]).map((name) => [name, []]));
  const reachable = (start) => {
    const found = new Set([start]);
    for (const name of found) targets.get(name).forEach((to) => found.add(to));
    return found;
  };

  // Edges near the first callers come first, so a cycle loses the edge that leads back to them.
  for (const name of breadthFirst(edges)) {
    const own = edges.filter(({ from, to }) => from === name && !reachable(to).has(name));
    targets.set(name, own.map(({ to }) => to));
  }

  const rank = new Map();
  const rankOf = (name) => {
    if (!rank.has(name)) {
      const callers = [...targets.keys()].filter((from) => targets.get(from).includes(name));
      rank.set(name, Math.max(-1, ...callers.map(rankOf)) + 1);
    }
    return rank.get(name);
  };
  return new Map([...targets.keys()].map((name) => [name, rankOf(name)]));
}

/** The nodes by their distance from those that nobody calls. */
function breadthFirst(edges) {
  const called = new Set(edges.map(({ to }) => to));
  const callers = edges.map(({ from }) => from);
  const found = new Set(callers.filter((name) => !called.has(name)));

  for (const name of found) edges.filter(({ from }) => from === name).forEach(({ to }) => found.add(to));
  return new Set([...found, ...callers]);
}

/** The boxes from `from` to `to`. A node that calls itself has its label on its right. */
function chain(from, to) {
  const step = to.column < from.column ? -1 : 1;
  const count = Math.max(1, Math.abs(to.column - from.column) - 1);
  const between = Array.from({ length: count }, (_, at) => box(at ? "passage" : "label", from.column + step * (at + 1)));
  const all = [from, ...between, to];

  all.slice(1).forEach((next, at) => {
    all[at].neighbours.push(next);
    next.neighbours.push(all[at]);
  });
  return all;
}

/** Moves each box towards the mean of its neighbours in the next column on one `side`. */
function align(column, side) {
  for (const one of column) {
    const near = one.neighbours.filter((other) => other.column === one.column + side);
    if (near.length) one.y = near.reduce((sum, { y }) => sum + y, 0) / near.length;
  }
  column.sort((a, b) => a.y - b.y);
  stack(column);
}

/** Moves the boxes of a sorted column apart, as little as possible. Boxes that collide become one block around their mean. */
function stack(column) {
  const blocks = [];
  for (const one of column) {
    let block = { boxes: [one], top: one.y - one.height / 2, height: one.height };
    while (blocks.length && blocks.at(-1).top + blocks.at(-1).height > block.top) {
      const above = blocks.pop();
      const boxes = [...above.boxes, ...block.boxes];
      const top = (above.top * above.boxes.length + (block.top - above.height) * block.boxes.length) / boxes.length;
      block = { boxes, top, height: above.height + block.height };
    }
    blocks.push(block);
  }

  for (let { boxes, top } of blocks) {
    for (const one of boxes) {
      one.y = top + one.height / 2;
      top += one.height;
    }
  }
}
