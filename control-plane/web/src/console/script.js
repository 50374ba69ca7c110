"use strict";
// Progressive enhancements. Apart from sign-in, charts and live updates, pages work without this script.

// `/` focuses the search field.
document.addEventListener("keydown", (event) => {
  const typing = event.target.closest("input, textarea, select");
  if (event.key === "/" && !typing && !event.ctrlKey && !event.metaKey && !event.altKey) {
    event.preventDefault();
    document.getElementById("search")?.focus();
  }
});

// Browsers from before 2025 do not support `commandfor`.
document.addEventListener("click", (event) => {
  const button = event.target.closest("button[commandfor]");
  const dialog = button && document.getElementById(button.getAttribute("commandfor"));
  if (dialog && !dialog.open && !("commandForElement" in button)) dialog.showModal();
});

// The link's secret is in the URL fragment, so it appears in no request URL or log.
const signIn = document.getElementById("sign-in");
if (signIn && location.hash.length > 1) {
  signIn.elements.link.value = location.hash.slice(1);
  history.replaceState(null, "", location.pathname);
  signIn.submit();
}

// Replaces a live fragment, preserving focus and scroll positions.
function replace(part, markup) {
  const at = part.contains(document.activeElement) ? document.activeElement : null;
  const scrolled = [...part.querySelectorAll(".wide")].map((table) => table.scrollLeft);
  part.innerHTML = markup;
  [...part.querySelectorAll(".wide")].forEach((table, index) => (table.scrollLeft = scrolled[index] ?? 0));
  if (!at) return;
  const same = (other) =>
    other.tagName === at.tagName &&
    other.getAttribute("href") === at.getAttribute("href") &&
    other.getAttribute("aria-label") === at.getAttribute("aria-label");
  [...part.querySelectorAll("a, button, [tabindex]")].find(same)?.focus({ preventScroll: true });
}

// Streams only while the page is visible: all tabs share a small per-server connection limit.
function follow(part) {
  let source;
  let isOver = false;
  const end = () => {
    isOver = true;
    source.close();
  };
  const attend = () => {
    source?.close();
    if (document.hidden || isOver) return;
    source = new EventSource(part.dataset.live);
    source.addEventListener("part", (event) => replace(part, JSON.parse(event.data)));
    source.addEventListener("last", (event) => {
      end();
      replace(part, JSON.parse(event.data));
    });
    source.addEventListener("signed-out", () => {
      end();
      location.reload();
    });
  };
  document.addEventListener("visibilitychange", attend);
  addEventListener("pagehide", () => source?.close());
  addEventListener("pageshow", (event) => event.persisted && attend());
  attend();
}

document.querySelectorAll("[data-live]").forEach(follow);

// Inserts a one-time response into the page, so that a reload does not resubmit the form.
for (const form of document.querySelectorAll("form[data-part]")) {
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const [part, button] = [document.getElementById(form.dataset.part), form.querySelector("button")];
    button.disabled = true;
    try {
      const body = new URLSearchParams(new FormData(form));
      const answer = await fetch(form.action, { method: "POST", body, headers: { "x-part": "1" } });
      const page = new DOMParser().parseFromString(await answer.text(), "text/html");
      part.replaceChildren(...(page.querySelector("main .problem") ?? page.body).cloneNode(true).childNodes);
      part.classList.toggle("problem", !answer.ok);
    } catch {
      part.textContent = "No response from the server. The request may have succeeded, so check before you retry.";
    }
    button.disabled = false;
  });
}

// Charts a device's messages, with a row for each numeric field.
const WINDOW = 5 * 60_000;
const SVG = "http://www.w3.org/2000/svg";

function rowOf(name, heads) {
  const row = document.createElement("tr");
  const chart = document.createElementNS(SVG, "svg");
  const line = document.createElementNS(SVG, "polyline");
  chart.setAttribute("viewBox", "0 0 300 40");
  chart.setAttribute("preserveAspectRatio", "none");
  chart.setAttribute("aria-hidden", "true");
  chart.append(line);
  const cells = Array.from({ length: 5 }, () => row.appendChild(document.createElement("td")));
  cells.forEach((cell, place) => (cell.dataset.head = heads[place].textContent));
  cells[0].textContent = name;
  cells[4].append(chart);
  return { row, cells, line, points: [] };
}

function draw({ cells, line, points }, now) {
  const numbers = points.map((point) => point.value);
  const [low, high] = [Math.min(...numbers), Math.max(...numbers)];
  const text = (number) => String(Number(number.toPrecision(6)));
  [points.at(-1).value, low, high].forEach((number, place) => (cells[place + 1].textContent = text(number)));
  const span = Math.max(now - points[0].time, 10_000);
  const x = (time) => 300 * (1 - (now - time) / span);
  const y = (value) => (high === low ? 20 : 38 - (36 * (value - low)) / (high - low));
  line.setAttribute("points", points.map((point) => `${x(point.time).toFixed(1)},${y(point.value).toFixed(1)}`).join(" "));
}

for (const part of document.querySelectorAll("[data-values]")) {
  const [rows, status] = [new Map(), document.getElementById("followed")];
  const source = new EventSource(part.dataset.values);
  source.addEventListener("values", (event) => {
    const { time_ms: time, topic, values } = JSON.parse(event.data);
    status.textContent = `Last message: ${new Date(time).toLocaleTimeString()}, on topic ${topic}`;
    for (const [name, value] of Object.entries(values)) {
      if (!rows.has(name)) {
        rows.set(name, rowOf(name, part.querySelectorAll("th")));
        part.querySelector("tbody").append(rows.get(name).row);
      }
      rows.get(name).points.push({ time, value });
    }
    for (const row of rows.values()) {
      while (row.points.length > 1 && row.points[0].time < time - WINDOW) row.points.shift();
      draw(row, time);
    }
  });
  source.addEventListener("note", (event) => (status.textContent = JSON.parse(event.data)));
  addEventListener("pagehide", () => source.close());
}
