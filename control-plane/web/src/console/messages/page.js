// Connects the topic tree to its sources and controls, and reports what it omits. `stream` is in the console's script.

const RENDER_INTERVAL_MS = 500;

class Explorer {
  #tree = new TopicTree();
  #view = new TreeView(byId("topics"), () => this.#render());
  #charts = new Charts(byId("topic-charts"));
  #details;
  #tenant;
  #isLive;
  // The time at which the viewer paused.
  #pausedAt;
  #isPressed = false;
  #state;
  // What the tree omits, by cause.
  #omissions = new Map();
  #skipped = 0;
  #missed = 0;
  // The selected node, and its complete retained message.
  #fetched = {};

  constructor({ tenant, messages, retained, cursor }) {
    this.#tenant = tenant;
    this.#isLive = messages !== undefined;
    this.#state = byId("tree-state").textContent;
    this.#details = new Details(tenant, this.#isLive ? this.#charts : undefined, () => this.#render());
    byId("topic-search").addEventListener("input", ({ target }) => {
      this.#view.search(target.value);
      this.#render();
    });
    // A row that moves between the press and the release of a button would lose the click.
    // A drop-down list reports no release.
    addEventListener("pointerdown", ({ target }) => (this.#isPressed = !target.closest("select, input")));
    for (const name of ["pointerup", "pointercancel", "contextmenu", "blur"]) addEventListener(name, () => (this.#isPressed = false));
    if (messages) this.#follow(messages);
    if (retained) this.#loadRetained(retained, cursor);
  }

  #follow(address) {
    stream(address, {
      published: (message) => {
        if (this.#pausedAt) return void this.#missed++;
        this.#tree.addLive(message, performance.now());
        this.#charts.record(message);
      },
      skipped: (count) => (this.#pausedAt ? (this.#missed += count) : (this.#skipped += count)),
      nodes: (missing) => {
        this.#state = "Following";
        this.#omissions.delete("failure");
        this.#omissions.set("nodes", missing.length && `These broker nodes did not respond, so their clients are not included: ${missing.join(", ")}.`);
      },
      failed: (text) => this.#fail("Reconnecting …", text),
      last: (text) => this.#fail("Not following", text),
    });
    byId("pause").addEventListener("click", () => this.#togglePause());
    byId("clear").addEventListener("click", () => this.#clear());
    byId("publish-here").addEventListener("click", () => {
      byId("publish").elements.topic.value = this.#view.selected.topic;
      byId("publish").elements.payload.focus();
    });
    document.addEventListener("visibilitychange", () => this.#pausedAt || this.#tree.resetRates());
    setInterval(() => this.#refresh(), RENDER_INTERVAL_MS);
  }

  #fail(state, text) {
    this.#state = state;
    this.#omissions.set("failure", text);
  }

  #togglePause() {
    this.#pausedAt = this.#pausedAt ? undefined : performance.now();
    if (!this.#pausedAt) this.#tree.resetRates();
    setText(byId("pause"), this.#pausedAt ? "Resume" : "Pause");
    this.#render();
  }

  #clear() {
    this.#tree = new TopicTree();
    this.#view.selected = undefined;
    this.#skipped = 0;
    this.#missed = 0;
    this.#omissions.delete("retained");
    this.#render();
  }

  // A live tree starts with one page of retained messages, which leaves room for live topics.
  async #loadRetained(address, start) {
    const tree = this.#tree;
    this.#omissions.set("earlier", start && "This part omits the earlier retained messages. Select Show to return to the start.");
    try {
      let cursor = start;
      do {
        const page = await fetchTopics(`${address}&${new URLSearchParams({ cursor })}`);
        const hasRoom = page.messages.map((message) => tree.addRetained(message)).every(Boolean);
        if (!hasRoom || (this.#isLive && page.next)) {
          this.#reportMoreRetained(cursor === start ? page.next : cursor);
          break;
        }
        cursor = page.next;
        this.#refresh();
      } while (cursor);
    } catch (error) {
      this.#omissions.set("retained", `Some retained messages may be missing. ${error.message}`);
    }
    if (!this.#isLive) this.#state = "";
    this.#render();
  }

  // `cursor` repeats the page that did not fit, so that no message is left out between two parts.
  #reportMoreRetained(cursor) {
    const advice = this.#isLive ? "The page Retained has the others." : "Narrow the filter, or show the next ones.";
    this.#omissions.set("retained", `There are more retained messages than this tree shows and searches. ${advice}`);
    const next = new URL(location.href);
    next.searchParams.set("cursor", cursor);
    next.searchParams.delete("deleted");
    byId("continuation").firstChild.href = next;
    byId("continuation").hidden = this.#isLive || !cursor;
  }

  // The tree has only the start of each retained payload.
  async #fetchSelected(node) {
    const fetched = (this.#fetched = { node });
    if (!node?.message || node.received || !(node.message.isShortened || node.message.payload?.is_truncated)) return;
    const page = await fetchTopics(addressOf("/retained/topics", { tenant: this.#tenant, filter: node.topic })).catch(() => {});
    fetched.message = page?.messages[0];
    this.#render();
  }

  #refresh() {
    if (!this.#isPressed && !document.hidden) this.#render();
  }

  #render() {
    const now = this.#pausedAt ?? performance.now();
    const { selected } = this.#view;
    if (selected !== this.#fetched.node) this.#fetchSelected(selected);
    this.#view.render(this.#tree, now);
    this.#details.render(this.#tree, selected, this.#fetched.message, now);
    this.#charts.render(() => this.#render());
    this.#renderTotals(now);
    this.#renderOmissions();
  }

  #renderTotals(now) {
    const { topics, branchRate } = this.#tree.root;
    const matches = this.#view.isSearching ? `${grouped(this.#view.matches)} of ` : "";
    const missed = this.#missed && `${counted(this.#missed, "message")} not shown because of a pause`;
    setText(byId("tree-state"), this.#pausedAt ? "Paused" : this.#state);
    byId("tree-state").className = `state ${byId("tree-state").textContent === "Following" ? "good" : "open"}`;
    setText(byId("tree-totals"), [matches + counted(topics, "topic"), branchRate?.format(now), missed].filter(Boolean).join(" · "));
    setText(byId("no-topics"), topics ? "No topic or value matches the search." : "No messages yet.");
    byId("no-topics").hidden = !byId("topics").hidden;
  }

  #renderOmissions() {
    const { rejected, hasShortenedPayloads } = this.#tree;
    const all = this.#omissions
      .set("skipped", this.#skipped && `Skipped ${counted(this.#skipped, "message")} over the rate limit, so topics may be missing, values old and rates too low. Narrow the filter.`)
      .set("full", rejected && `The tree is full, and omits ${counted(rejected, "message")} on further topics. Narrow the filter, or select Clear.`)
      .set("payloads", hasShortenedPayloads && "Only the start of some payloads is kept, to limit the memory of this page.");
    const causes = [...all.keys()].filter((cause) => all.get(cause));
    reconcile(byId("omissions"), causes, () => element("p", "warning"), (note, cause) => hasSelectedText(note) || setText(note, all.get(cause)));
  }
}

async function fetchTopics(address) {
  const response = await fetch(address);
  if (response.ok) return response.json();
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  throw new Error(page.querySelector(".problem p")?.textContent ?? `The server responded with status ${response.status}.`);
}

if (byId("explorer")) new Explorer(byId("explorer").dataset);

// Holding Enter must not repeat a command, and an earlier reply must not pass for that of the next one.
byId("publish")?.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && event.repeat && !event.target.matches("textarea")) event.preventDefault();
});
byId("publish")?.addEventListener("submit", ({ target }) => {
  byId("outcome").className = "";
  byId("outcome").replaceChildren(element("p", "why", target.elements.wait_ms.value === "0" ? "Publishing …" : "Waiting for a reply …"));
});
