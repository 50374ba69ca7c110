// Shows the selected topic: its last message, its numbers and its recent messages.

const HISTORY_ROWS = 20;
// A longer value, such as a generated client ID, gets a row of its own.
const SHORT_FACT_LENGTH = 12;
// Deeper JSON is not indented further, so that its size stays proportional to the payload.
const INDENT_MAX = 12;

// Indents JSON without reformatting its numbers and strings. Returns any other text as it is.
function indented(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;
    if (["{", "[", ","].includes(token)) return token + newLine();
    if (["}", "]"].includes(token)) return newLine() + token;
    return token === ":" ? ": " : token.trim();
  });
}

function payloadNote({ payload, size, isShortened }) {
  if (isShortened) return "Only the start of this payload was kept, to limit the memory of this page.";
  if (!payload) return "The payload is withheld.";
  if (size === 0) return "The payload is empty.";
  const truncation = payload.is_truncated ? `Showing the first ${counted(payload.bytes, "byte")}.` : "";
  return `${payload.is_binary ? "The payload is binary, and shown in hexadecimal." : ""} ${truncation}`.trim();
}

function factsOf(node, message, now) {
  const facts = {
    Topics: node.children && grouped(node.topics),
    Published: message?.time_ms,
    Device: message?.device,
    Client: message?.client_id !== message?.device && message.client_id,
    Size: message && counted(message.size, "byte"),
    QoS: message && `${message.qos}${message.retain ? ", retained" : ""}`,
    Messages: node.received && grouped(node.received),
    Rate: node.rate?.format(now),
  };
  return new Map(Object.entries(facts).filter(([, value]) => value));
}

class Details {
  #tenant;
  #charts;
  #onChange;
  #node;
  #message;

  // `charts` is absent if the page shows no live messages.
  constructor(tenant, charts, onChange) {
    this.#tenant = tenant;
    this.#charts = charts;
    this.#onChange = onChange;
  }

  // `fetched` is the complete retained message of the node, if it has been read.
  render(tree, node, fetched, now) {
    byId("no-selection").hidden = node !== undefined;
    byId("selection").hidden = node === undefined;
    if (!node) return;
    const isHeld = node === this.#node && hasSelectedText(byId("selection"));
    if (node !== this.#node) this.#renderTopic(node);
    this.#node = node;
    const history = tree.history(node.topic);
    const message = history.at(-1) ?? (node.received ? undefined : fetched) ?? node.message;
    if (this.#charts) this.#renderNumbers(node.topic, message?.numbers ?? {}, history.length ? history : [message]);
    if (isHeld) return;
    if (message !== this.#message || !message) this.#renderPayload(message);
    this.#message = message;
    this.#renderFacts(factsOf(node, message, now));
    renderHistory(history);
  }

  #renderTopic({ topic }) {
    const branch = { tenant: this.#tenant, filter: `${topic}/#` };
    setText(byId("selected-topic"), topic ? abbreviated(topic, 1_000) : "(empty)");
    byId("narrow").href = addressOf(location.pathname, branch);
    byId("delete-branch")?.setAttribute("href", addressOf("/retained/delete", branch));
    // A text field drops line breaks, so the form would publish to another topic.
    byId("publish-here")?.toggleAttribute("disabled", /[\r\n]/.test(topic));
    // Its buttons belong to the previous topic.
    byId("numbers").replaceChildren();
  }

  #renderPayload(message) {
    const text = message?.isShortened ? message.preview : (message?.payload?.text ?? "");
    setText(byId("payload").querySelector("code"), indented(text));
    byId("payload").hidden = text === "";
    setText(byId("payload-note"), message ? payloadNote(message) : "");
  }

  #renderFacts(facts) {
    const create = (name) => {
      const value = element({ Published: "time", Device: "a" }[name] ?? "bdi");
      return element("div", "", element("dt", "", name), element("dd", "", value));
    };
    reconcile(byId("facts"), [...facts.keys()], create, (fact, name) => {
      const target = fact.lastChild.firstChild;
      const value = facts.get(name);
      if (name === "Published") return setTime(target, value);
      setText(target, abbreviated(value, 128));
      fact.classList.toggle("long", value.length > SHORT_FACT_LENGTH);
      // Browsers resolve dot segments, and the server trims the space.
      const segment = () => encodeURIComponent(/^\.\.?$/.test(value) ? `${value} ` : value);
      if (name === "Device") setAttributes(target, { href: `/devices/${encodeURIComponent(this.#tenant)}/${segment()}` });
    });
  }

  #renderNumbers(topic, numbers, messages) {
    const create = (field) => Object.assign(element("button", "", `Chart ${printable(field)}`), { type: "button" });
    reconcile(byId("numbers"), Object.keys(numbers), create, (button, field) => {
      const chart = this.#charts.find(topic, field);
      button.disabled = !chart && this.#charts.isFull;
      setAttributes(button, { "aria-pressed": chart !== undefined, title: button.disabled ? `At most ${CHARTS_MAX} charts are shown.` : undefined });
      button.onclick = () => {
        if (chart) this.#charts.remove(chart);
        else this.#charts.add(topic, field, messages);
        this.#onChange();
        if (!chart) byId("topic-charts").lastElementChild.scrollIntoView({ block: "nearest" });
      };
    });
  }
}

function renderHistory(history) {
  byId("history").hidden = history.length < 2;
  reconcile(byId("history").querySelector("ol"), history.slice(-HISTORY_ROWS).reverse(), (message) => {
    const row = element("li", "", element("time"), element("code", "value", message.preview));
    setTime(row.firstChild, message.time_ms);
    return row;
  });
}

