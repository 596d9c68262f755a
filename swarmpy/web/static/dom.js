// Views describe elements with `h`, and `patch` updates the document to match. Elements are reused, so focus,
// selection and scroll positions survive live updates. Strings only ever become text nodes or attribute values.

const SVG = "http://www.w3.org/2000/svg";
const CONTROL = /[\u0000-\u0008\u000a-\u001f\u007f-\u009f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/g;
const previous = new WeakMap();

/** Escape control characters, including those that reverse the direction of the text around them. */
function printable(text) {
  return text.replace(CONTROL, (character) => {
    const code = character.charCodeAt(0).toString(16);
    return code.length <= 2 ? `\\x${code.padStart(2, "0")}` : `\\u${code.padStart(4, "0")}`;
  });
}

/**
 * Describe an element: h("a.button", {href}, "text"). The attributes are optional. `key` identifies an element
 * among its siblings, `style` is an object, `on...` are handlers, and `after(element)` runs after each update.
 */
export function h(selector, ...rest) {
  const [tag, ...classes] = selector.split(".");
  const hasAttributes = rest[0]?.constructor === Object && !rest[0].isElement;
  const { key, after, ...attributes } = hasAttributes ? rest.shift() : {};
  attributes.class = [...classes, attributes.class].filter(Boolean).join(" ") || null;
  const children = rest.flat(Infinity).filter((child) => child || child === 0);
  return { isElement: true, tag, key, after, attributes, children };
}

/** Make the children of `parent` match the descriptions. */
export function patch(parent, children) {
  const focused = document.activeElement;
  patchChildren(parent, h("div", children).children);
  // Moving an element takes its focus away.
  if (focused !== document.activeElement && document.activeElement === document.body && focused.isConnected) {
    focused.focus({ preventScroll: true });
  }
}

/** Siblings without a key are matched by tag and first class, in order. */
function identity(child) {
  if (!child.isElement) return "#text";
  return `${child.tag} ${child.key ?? child.attributes.class?.split(" ")[0] ?? ""}`;
}

function patchChildren(parent, children) {
  const available = new Map();
  for (const node of parent.childNodes) {
    const name = previous.has(node) ? identity(previous.get(node)) : "#text";
    if (available.has(name)) available.get(name).push(node);
    else available.set(name, [node]);
  }
  const nodes = children.map((child) => available.get(identity(child))?.shift() ?? create(parent, child));
  for (const unused of available.values()) unused.forEach((node) => node.remove());
  let next = parent.firstChild;
  nodes.forEach((node, index) => {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
    update(node, children[index]);
  });
}

function create(parent, child) {
  if (!child.isElement) return document.createTextNode("");
  const isSvg = child.tag === "svg" || parent.namespaceURI === SVG;
  return isSvg ? document.createElementNS(SVG, child.tag) : document.createElement(child.tag);
}

function update(node, child) {
  if (!child.isElement) {
    const text = printable(String(child));
    if (node.data !== text) node.data = text;
    return;
  }
  const old = previous.get(node);
  if (old === child) return;
  for (const name of Object.keys({ ...old?.attributes, ...child.attributes })) {
    const value = child.attributes[name];
    if (value !== old?.attributes[name]) setAttribute(node, name, value);
  }
  previous.set(node, child);
  patchChildren(node, child.children);
  child.after?.(node);
}

function setAttribute(node, name, value) {
  if (name.startsWith("on")) node[name] = value ?? null;
  else if (name === "value")
    node.defaultValue = value; // typing overrides it, and keeps the caret in place
  else if (name === "style") Object.assign(node.style, value);
  else if (value === false || value === null || value === undefined) node.removeAttribute(name);
  else node.setAttribute(name, value === true ? "" : printable(String(value)));
}
