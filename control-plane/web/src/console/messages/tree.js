// Shows a topic tree as a flat list of rows, with the keys of the WAI-ARIA tree view pattern.

// The number of topics and branches on the page. Others are counted in a last row of their branch.
const ROWS_MAX = 1_000;
// The number of children that a branch shows at first, and that its last row adds.
const CHILDREN_STEP = 100;

class TreeView {
  selected;
  // The number of topics that match the search.
  matches = 0;
  #list;
  #onChange;
  #search;
  // The branches that the viewer has closed during this search. All others are open.
  #closed = new Set();
  // The row that Tab reaches: a node, or the `more` object of a branch.
  #current;
  // The position in its branch of each row, in the order of the page.
  #rows = new Map();

  constructor(list, onChange) {
    this.#list = list;
    this.#onChange = onChange;
    list.addEventListener("focusin", (event) => (this.#current = keys.get(event.target) ?? this.#current));
    list.addEventListener("click", (event) => this.#handleClick(event));
    list.addEventListener("keydown", (event) => this.#handleKey(event));
  }

  get isSearching() {
    return this.#search !== undefined;
  }

  search(text) {
    this.#search = text ? new RegExp(text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "i") : undefined;
    this.#closed.clear();
  }

  render(tree, now) {
    const pinned = new Set();
    for (const start of [this.#current, this.selected]) for (let node = start; node; node = node.parent) pinned.add(node);
    this.matches = 0;
    if (this.#search) this.#match(tree.root, this.#list.contains(document.activeElement));
    this.#rows = new Map();
    this.#addRows(tree.root, pinned);
    const rows = [...this.#rows.keys()];
    const hadFocus = this.#list.contains(document.activeElement);
    while (this.#current && !this.#rows.has(this.#current)) this.#current = this.#current.parent;
    const tabStop = this.#current ?? rows[0];
    reconcile(this.#list, rows, createRow, (row, key) => {
      setAttributes(row, { ...this.#rows.get(key), tabindex: key === tabStop ? 0 : -1 });
      if (key instanceof TopicNode) this.#updateRow(row, key, now);
      else setText(row.firstChild, `${grouped(key.count)} more not shown. ${key.canGrow ? "Show more" : "Search, or close a branch"}`);
      if (hadFocus && key === tabStop && row !== document.activeElement) row.focus();
    });
    this.#list.hidden = rows.length === 0;
  }

  // Marks the nodes that match or contain a match. The row with the focus stays when its value changes.
  #match(node, hasFocus) {
    const isMatch = node.message !== undefined && (this.#search.test(node.topic) || this.#search.test(node.message.preview));
    if (isMatch) this.matches++;
    node.hasMatch = isMatch || (hasFocus && node === this.#current);
    for (const child of node.sorted ?? []) node.hasMatch = this.#match(child, hasFocus) || node.hasMatch;
    return node.hasMatch;
  }

  #addRows(branch, pinned) {
    const children = branch.sortedChildren().filter((child) => !this.#search || child.hasMatch);
    const limit = branch.more?.limit ?? CHILDREN_STEP;
    const position = (place) => ({ "aria-level": branch.level + 1, "aria-posinset": place + 1, "aria-setsize": children.length });
    let count = 0;
    children.forEach((child, place) => {
      if ((place >= limit || this.#rows.size >= ROWS_MAX) && !pinned.has(child)) return void count++;
      this.#rows.set(child, position(place));
      if (this.#isOpen(child)) this.#addRows(child, pinned);
    });
    if (count === 0) return;
    branch.more = Object.assign(branch.more ?? { parent: branch, limit }, { count, canGrow: this.#rows.size < ROWS_MAX });
    this.#rows.set(branch.more, position(children.length - 1));
  }

  #isOpen(node) {
    return node.children !== undefined && (this.#search ? !this.#closed.has(node) : node.isOpen);
  }

  #setOpen(node, isOpen) {
    if (!node.children) return;
    if (!this.#search) node.isOpen = isOpen;
    else if (isOpen) this.#closed.delete(node);
    else this.#closed.add(node);
  }

  #updateRow(row, node, now) {
    setAttributes(row, { "aria-expanded": node.children && this.#isOpen(node), "aria-selected": node === this.selected });
    if (hasSelectedText(row)) return;
    const [, value, topics, rate] = row.children;
    setText(value, node.message?.preview ?? "");
    setText(topics, node.children ? counted(node.topics, "topic") : "");
    setText(rate, node.branchRate?.format(now) ?? "");
  }

  #activate(key) {
    if (key instanceof TopicNode) {
      // The first click on an open branch only selects it.
      this.#setOpen(key, key !== this.selected || !this.#isOpen(key));
      this.selected = key;
    } else if (key.canGrow) {
      this.#current = key.parent.sortedChildren().filter((child) => !this.#search || child.hasMatch)[key.limit];
      key.limit += CHILDREN_STEP;
    }
  }

  #handleClick({ target, clientX }) {
    const row = target.closest("[role=treeitem]");
    if (!row || hasSelectedText(row)) return;
    const key = keys.get(row);
    const isOnArrow = clientX < row.firstChild.getBoundingClientRect().left;
    if (isOnArrow && key.children) this.#setOpen(key, !this.#isOpen(key));
    else this.#activate(key);
    this.#onChange();
  }

  #handleKey(event) {
    const rows = [...this.#rows.keys()];
    const key = keys.get(event.target);
    const place = rows.indexOf(key);
    const moveTo = (other) => (this.#current = this.#rows.has(other) ? other : key);
    const actions = {
      ArrowDown: () => moveTo(rows[place + 1]),
      ArrowUp: () => moveTo(rows[place - 1]),
      Home: () => moveTo(rows[0]),
      End: () => moveTo(rows.at(-1)),
      ArrowRight: () => (this.#isOpen(key) ? moveTo(rows[place + 1]) : this.#setOpen(key, true)),
      ArrowLeft: () => (this.#isOpen(key) ? this.#setOpen(key, false) : moveTo(key.parent)),
      Enter: () => this.#activate(key),
      " ": () => this.#activate(key),
    };
    if (!key || !Object.hasOwn(actions, event.key) || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    actions[event.key]();
    this.#onChange();
  }
}

function createRow(key) {
  const isNode = key instanceof TopicNode;
  const name = isNode && element("span", key.name ? "name" : "name blank", key.name ? abbreviated(key.name, 120) : "(empty)");
  const cells = isNode ? [name, element("code", "value"), element("span", "count"), element("span", "rate")] : [element("span", "more")];
  const row = element("div", "", ...cells);
  row.setAttribute("role", "treeitem");
  row.style.setProperty("--level", key.parent.level);
  return row;
}

