// Returns the pairs of visible texts that overlap.
const boxes = [];
const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
while (texts.nextNode()) {
  const [node, range] = [texts.currentNode, document.createRange()];
  range.selectNodeContents(node);
  for (let { left, right, top, bottom } of node.data.trim() ? range.getClientRects() : []) {
    for (let parent = node.parentElement; parent; parent = parent.parentElement) {
      if (getComputedStyle(parent).overflow === "visible") continue;
      const clip = parent.getBoundingClientRect();
      [left, top] = [Math.max(left, clip.left), Math.max(top, clip.top)];
      [right, bottom] = [Math.min(right, clip.right), Math.min(bottom, clip.bottom)];
    }
    boxes.push({ node, left, right, top, bottom });
  }
}
const shared = (a, b, from, to) => Math.min(a[to], b[to]) - Math.max(a[from], b[from]) > 2;
// The table of an opened edge floats above the graph.
const layer = ({ node }) => node.parentElement.closest("#opened");
const overlap = (a, b) => a.node !== b.node && layer(a) === layer(b) && shared(a, b, "left", "right") && shared(a, b, "top", "bottom");
return boxes.flatMap((a, at) => boxes.slice(at + 1).filter((b) => overlap(a, b)).map((b) => [a.node.data, b.node.data]));
