// Formats values, and updates elements in place, so that clicks, focus and selected text survive an update.

const byId = (id) => document.getElementById(id);
const grouped = (number) => number.toLocaleString("en-US");
const counted = (number, noun) => `${grouped(number)} ${noun}${number === 1 ? "" : "s"}`;

// Escapes the characters that are invisible, or that change the direction of the text around them.
const printable = (text) =>
  text.replace(/[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu, (one) => `\\u{${one.codePointAt(0).toString(16)}}`);

// Shortens text from a client for a place that has little room.
const abbreviated = (text, length) => printable(text.length > length ? `${text.slice(0, length)}…` : text);

// Returns a URL of the console. Empty values are omitted.
const addressOf = (path, values) => `${path}?${new URLSearchParams(Object.entries(values).filter(([, value]) => value))}`;

function element(name, className, ...children) {
  const created = document.createElement(name);
  if (className) created.className = className;
  created.append(...children);
  return created;
}

function setText(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

// An undefined value removes the attribute.
function setAttributes(target, values) {
  for (const [name, value] of Object.entries(values)) {
    if (value === undefined) target.removeAttribute(name);
    else if (target.getAttribute(name) !== String(value)) target.setAttribute(name, value);
  }
}

// Shows a time in the viewer's zone, with its date unless that is today, and in UTC on hover.
function setTime(target, timeMs) {
  const time = new Date(timeMs);
  if (target.dateTime === time.toISOString()) return;
  const local = new Date(timeMs - time.getTimezoneOffset() * 60_000).toISOString();
  const isToday = time.toDateString() === new Date().toDateString();
  target.dateTime = time.toISOString();
  target.title = `${target.dateTime.slice(0, -1).replace("T", " ")} UTC`;
  target.textContent = local.slice(isToday ? 11 : 0, 19).replace("T", " ");
}

function hasSelectedText(target) {
  const selection = getSelection();
  return !selection.isCollapsed && selection.containsNode(target, true);
}

const keys = new WeakMap();

// Gives `parent` one child for each key. Children that stay are not moved, unless their order has changed.
function reconcile(parent, wanted, create, update = () => {}) {
  const remaining = new Set(wanted);
  const existing = new Map();
  for (const child of [...parent.children]) {
    if (remaining.has(keys.get(child))) existing.set(keys.get(child), child);
    else child.remove();
  }
  let next = parent.firstElementChild;
  for (const key of wanted) {
    const child = existing.get(key) ?? create(key);
    keys.set(child, key);
    if (child === next) next = next.nextElementSibling;
    else parent.insertBefore(child, next);
    update(child, key);
  }
}

