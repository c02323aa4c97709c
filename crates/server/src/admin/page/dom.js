// Builds elements and updates the page in place. Strings always become text, never markup.

/**
 * @typedef {Node | string | null | false} Child
 * @typedef {Record<string, string | number | boolean | null>} Attributes
 */

const SVG_TAGS = new Set(["svg", "path"]);

/**
 * Creates an element. Attributes and children that are null or false are left out.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {...(Child | Child[])} children
 * @returns {Element}
 */
export function h(tag, attributes = {}, ...children) {
  const element = SVG_TAGS.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== null && value !== false) element.setAttribute(name, value === true ? "" : String(value));
  }
  element.append(...children.flat().filter((child) => child !== null && child !== false));
  return element;
}

/**
 * A coloured label. The tone repeats what the text says.
 * @param {"good" | "warning" | "critical" | "info" | "plain"} tone
 * @param {string} text
 */
export function badge(tone, text) {
  return h("span", { class: `badge ${tone}` }, text);
}

/**
 * Gives `parent` these children. It keeps the nodes that are there already, and with them the focus,
 * the selection and the scroll position. `data-key` identifies a child among its siblings.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function show(parent, children) {
  patchChildren(parent, h("div", {}, children));
}

/**
 * @param {Node} node
 * @returns {string}
 */
function keyOf(node) {
  return `${node.nodeName} ${node instanceof Element ? node.getAttribute("data-key") : null}`;
}

/**
 * @param {Node} parent
 * @param {Node} wanted
 */
function patchChildren(parent, wanted) {
  /** @type {Map<string, ChildNode[]>} */
  const unused = new Map();
  for (const node of parent.childNodes) {
    const alike = unused.get(keyOf(node)) ?? [];
    alike.push(node);
    unused.set(keyOf(node), alike);
  }
  const nodes = [...wanted.childNodes].map((node) => {
    const old = unused.get(keyOf(node))?.shift();
    if (old) patch(old, node);
    return old ?? node;
  });
  for (const node of [...unused.values()].flat()) node.remove();

  // A node that is moved loses the focus and the selection, so the others move around it.
  const selected = getSelection()?.anchorNode ?? null;
  let next = parent.firstChild;
  for (const node of nodes) {
    if (node === next || node.contains(document.activeElement) || node.contains(selected)) {
      next = node.nextSibling;
    } else {
      parent.insertBefore(node, next);
    }
  }
}

/**
 * @param {Node} node
 * @param {Node} wanted
 */
function patch(node, wanted) {
  if (!(node instanceof Element && wanted instanceof Element)) {
    if (node.nodeValue !== wanted.nodeValue) node.nodeValue = wanted.nodeValue;
    return;
  }
  // The user decides whether a <details> is open.
  wanted.removeAttribute("open");
  for (const name of node.getAttributeNames()) {
    if (name !== "open" && !wanted.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  }
  if (node instanceof HTMLInputElement && wanted instanceof HTMLInputElement) {
    if (node.value !== wanted.value) node.value = wanted.value;
    node.checked = wanted.checked;
  }
  const choice = wanted instanceof HTMLSelectElement ? wanted.value : null;
  patchChildren(node, wanted);
  if (node instanceof HTMLSelectElement && choice !== null && node.value !== choice) node.value = choice;
}
