// Charts numbers from the messages of a topic.

const CHARTS_MAX = 6;
const CHART_POINTS_MAX = 3_000;
// The time axis covers at least this span.
const CHART_SPAN_MS_MIN = 10_000;

class Charts {
  #all = [];
  #list;

  constructor(list) {
    this.#list = list;
  }

  find(topic, field) {
    return this.#all.find((chart) => chart.topic === topic && chart.field === field);
  }

  get isFull() {
    return this.#all.length === CHARTS_MAX;
  }

  // Starts a chart with earlier messages.
  add(topic, field, messages) {
    if (this.isFull) return;
    const chart = { topic, field, points: [] };
    this.#all.push(chart);
    for (const message of messages) addPoint(chart, message);
  }

  remove(chart) {
    this.#all = this.#all.filter((other) => other !== chart);
  }

  record(message) {
    for (const chart of this.#all) if (chart.topic === message.topic) addPoint(chart, message);
  }

  render(onChange) {
    const create = (chart) => {
      const figure = byId("chart-template").content.firstElementChild.cloneNode(true);
      const button = figure.querySelector("button");
      setText(figure.querySelector("strong"), printable(chart.field));
      setText(figure.querySelector("figcaption .hint"), abbreviated(chart.topic, 120));
      button.setAttribute("aria-label", `Remove the chart of ${printable(chart.field)}`);
      button.addEventListener("click", () => {
        this.remove(chart);
        byId("details").focus();
        onChange();
      });
      return figure;
    };
    reconcile(this.#list, this.#all, create, drawChart);
  }
}

// `digits` is the number as the device sent it.
function addPoint({ field, points }, { time_ms: time, numbers }) {
  if (!Object.hasOwn(numbers, field)) return;
  points.push({ time, digits: numbers[field], value: Number(numbers[field]) });
  if (points.length > CHART_POINTS_MAX) points.shift();
}

function drawChart(figure, { points }) {
  if (points.length === 0 || hasSelectedText(figure)) return;
  const latest = points.at(-1);
  const low = points.reduce((a, b) => (b.value < a.value ? b : a));
  const high = points.reduce((a, b) => (b.value > a.value ? b : a));
  // The clocks of broker nodes differ, so the points may be out of order.
  const end = Math.max(...points.map((point) => point.time));
  const span = Math.max(CHART_SPAN_MS_MIN, ...points.map((point) => end - point.time));
  const x = (point) => 300 * (1 - (end - point.time) / span);
  // Halving keeps the difference of the largest numbers finite.
  const y = (point) => (high === low ? 50 : 100 * ((high.value / 2 - point.value / 2) / (high.value / 2 - low.value / 2) || 0));
  const line = points.map((point) => `${x(point).toFixed(1)},${y(point).toFixed(1)}`);
  figure.querySelector("polyline").setAttribute("points", line.join(" "));
  figure.querySelector(".latest").setAttribute("d", `M${line.at(-1)}h0`);
  figure.querySelectorAll(".y-axis span").forEach((label, place) => setText(label, abbreviated([high, low][place].digits, 12)));
  figure.querySelectorAll("time").forEach((label, place) => setTime(label, [end - span, end][place]));
  setText(figure.querySelector("p"), `Latest ${latest.digits}, minimum ${low.digits}, maximum ${high.digits}, of ${counted(points.length, "value")}`);
}

