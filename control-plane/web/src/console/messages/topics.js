// The topic tree as data: the last message and the rate of each topic, within fixed limits on memory.

// The number of branches and topics. Messages on further topics are only counted.
const NODES_MAX = 50_000;
// The total length of their names.
const NAME_CHARACTERS_MAX = 8_000_000;
// The total length of their last payloads. Beyond it, a topic keeps only a preview.
const PAYLOAD_CHARACTERS_MAX = 16_000_000;
// Deeper levels are joined into the last one.
const LEVELS_MAX = 16;
// The recent messages of all topics together, which are a topic's history and the start of a new chart.
const RECENT_MAX = 5_000;
const RECENT_CHARACTERS_MAX = 4_000_000;
// A rate is the average over the current and the previous window.
const RATE_WINDOW_MS = 30_000;
// New branches are open while the tree has fewer nodes than this.
const OPEN_NODES_MAX = 40;

const byName = new Intl.Collator("en", { numeric: true }).compare;

// Approximates the memory of a message's payload and numbers.
const weightOf = (message) =>
  Object.entries(message?.numbers ?? {}).reduce((sum, [name, digits]) => sum + name.length + digits.length + 32, message?.payload?.text.length ?? 0);

class Rate {
  constructor(now) {
    this.since = now;
    this.windowStart = now;
    this.previous = 0;
    // The first message only starts the measurement.
    this.current = -1;
  }

  advance(now) {
    const windows = Math.floor((now - this.windowStart) / RATE_WINDOW_MS);
    if (windows < 1) return;
    this.previous = windows === 1 ? this.current : 0;
    this.current = 0;
    this.windowStart += windows * RATE_WINDOW_MS;
    this.since = this.windowStart - RATE_WINDOW_MS;
  }

  count(now) {
    this.advance(now);
    this.current++;
  }

  format(now) {
    this.advance(now);
    const perSecond = (1_000 * (this.previous + this.current)) / Math.max(now - this.since, 1_000);
    if (perSecond === 0) return "";
    return perSecond < 0.95 ? `${Math.round(perSecond * 60)}/min` : `${perSecond.toFixed(perSecond < 9.95 ? 1 : 0)}/s`;
  }
}

class TopicNode {
  constructor(parent, name, topic) {
    Object.assign(this, { parent, name, topic, level: parent ? parent.level + 1 : 0 });
    // By name. Absent in a leaf.
    this.children = undefined;
    this.sorted = undefined;
    this.message = undefined;
    // The topics with a message, here and below.
    this.topics = 0;
    // The live messages on this topic, and the rates of this topic and of the whole branch.
    this.received = 0;
    this.rate = undefined;
    this.branchRate = undefined;
    this.isOpen = false;
  }

  sortedChildren() {
    if (!this.children) return [];
    if (!this.isSorted) this.sorted.sort((a, b) => byName(a.name, b.name));
    this.isSorted = true;
    return this.sorted;
  }

  add(child) {
    (this.children ??= new Map()).set(child.name, child);
    (this.sorted ??= []).push(child);
    this.isSorted = false;
  }
}

class TopicTree {
  root = new TopicNode(undefined, "", "");
  // Messages that were not stored because the tree is full.
  rejected = 0;
  hasShortenedPayloads = false;
  #nodes = 0;
  #nameCharacters = 0;
  #payloadCharacters = 0;
  #recent = [];
  #recentCharacters = 0;

  // Adds a message that was just published.
  addLive(message, now) {
    this.#remember(message);
    const node = this.#nodeOf(message.topic);
    if (!node) return void this.rejected++;
    this.#store(node, message);
    node.received++;
    (node.rate ??= new Rate(now)).count(now);
    for (let branch = node; branch; branch = branch.parent) (branch.branchRate ??= new Rate(now)).count(now);
  }

  // Adds a retained message, unless the topic has a live one. Returns false if the tree is full.
  addRetained(message) {
    const node = this.#nodeOf(message.topic);
    if (node && !node.received) this.#store(node, message);
    return node !== undefined;
  }

  // Restarts the rates, which would otherwise include the time in which no messages were followed.
  resetRates(node = this.root) {
    node.rate = undefined;
    node.branchRate = undefined;
    node.children?.forEach((child) => this.resetRates(child));
  }

  // Returns the recent messages of a topic, oldest first.
  history(topic) {
    return this.#recent.filter((message) => message.topic === topic);
  }

  #nodeOf(topic) {
    const levels = topic.split("/");
    if (levels.length > LEVELS_MAX) levels.push(levels.splice(LEVELS_MAX - 1).join("/"));
    let node = this.root;
    while (levels.length && node.children?.has(levels[0])) node = node.children.get(levels.shift());
    if (!levels.length) return node;
    if (this.#nodes + levels.length > NODES_MAX || this.#nameCharacters + topic.length > NAME_CHARACTERS_MAX) return undefined;
    this.#nameCharacters += topic.length;
    for (const name of levels) {
      const child = new TopicNode(node, name, node === this.root ? name : `${node.topic}/${name}`);
      child.isOpen = ++this.#nodes < OPEN_NODES_MAX;
      node.add(child);
      node = child;
    }
    return node;
  }

  #store(node, message) {
    if (!node.message) for (let branch = node; branch; branch = branch.parent) branch.topics++;
    this.#payloadCharacters -= weightOf(node.message);
    // The node already has the topic, and a client identifier can be 64 KiB long.
    node.message = { ...message, topic: node.topic, client_id: [...message.client_id].slice(0, 128).join("") };
    if (this.#payloadCharacters + weightOf(message) > PAYLOAD_CHARACTERS_MAX) {
      Object.assign(node.message, { payload: undefined, numbers: {}, isShortened: true });
      this.hasShortenedPayloads = true;
    }
    this.#payloadCharacters += weightOf(node.message);
  }

  #remember(message) {
    const weigh = (one) => weightOf(one) + one.topic.length + one.client_id.length;
    this.#recent.push(message);
    this.#recentCharacters += weigh(message);
    while (this.#recent.length > RECENT_MAX || this.#recentCharacters > RECENT_CHARACTERS_MAX) {
      this.#recentCharacters -= weigh(this.#recent.shift());
    }
  }
}

