"use strict";
// Progressive enhancements. Apart from sign-in, charts, traces, uploads and live updates, pages work without this script.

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

// Holding Enter must not press whatever has the focus next, such as the confirmation of a change.
document.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && event.repeat && !event.target.closest("textarea")) event.preventDefault();
});

// The tenant switcher closes like a menu.
for (const switcher of document.querySelectorAll("details.switcher")) {
  document.addEventListener("click", (event) => switcher.contains(event.target) || (switcher.open = false));
  switcher.addEventListener("keydown", (event) => {
    if (event.key !== "Escape") return;
    switcher.open = false;
    switcher.querySelector("summary").focus();
  });
}

const ZONE = new Intl.DateTimeFormat(undefined, { timeZoneName: "short" });

// Formats a time as `2027-01-31T12:00:00.000`, in the viewer's zone.
const localIso = (time) => new Date(new Date(time) - new Date(time).getTimezoneOffset() * 60_000).toISOString().slice(0, -1);
const zoneName = (time) => ZONE.formatToParts(new Date(time)).find((part) => part.type === "timeZoneName").value;
const utc = (time) => `${new Date(time).toISOString().slice(0, 19).replace("T", " ")} UTC`;
const clock = (time) => `${localIso(time).slice(11, 19)} ${zoneName(time)}`;

// Shows each time in the viewer's zone, with UTC on hover.
function localizeTimes(root) {
  for (const element of root.querySelectorAll("time[datetime]")) {
    const time = Date.parse(element.dateTime);
    // The last day of the year 9999 means "never", and may not exist in the viewer's zone.
    if (!(time < Date.UTC(9999, 11, 31))) continue;
    element.title = utc(time);
    if (!("relative" in element.dataset)) element.textContent = `${localIso(time).slice(0, 10)} ${clock(time)}`;
  }
}
localizeTimes(document);

// An update must keep what the viewer is doing. It changes elements in place, which keeps focus, scrolling and input.
// It waits while a pointer is down or text is selected, because it could move what is under them.
const deferred = new Map();
let isPressed = false;

function hasSelection(node) {
  const selection = getSelection();
  return !selection.isCollapsed && selection.getRangeAt(0).intersectsNode(node);
}

function morph(part, markup) {
  const template = Object.assign(document.createElement("template"), { innerHTML: markup });
  localizeTimes(template.content);
  const identity = (element) => [element.getAttribute("href"), element.form?.getAttribute("action"), element.value].join();
  const focused = part.contains(document.activeElement) ? document.activeElement : null;
  const before = focused && identity(focused);
  const isViewers = (name, node) => name === "open" || (["value", "checked"].includes(name) && node.matches("input:not([type=hidden]), textarea"));
  const callbacks = { beforeAttributeUpdated: (name, node) => !isViewers(name, node) };
  Idiomorph.morph(part, [...template.content.childNodes], { morphStyle: "innerHTML", callbacks });
  // The focused element may have been reused for another action. The focus follows the action.
  if (focused && (!focused.isConnected || identity(focused) !== before)) {
    focused.blur();
    [...part.querySelectorAll(focused.localName)].find((other) => identity(other) === before)?.focus({ preventScroll: true });
  }
}

function applyDeferred() {
  if (isPressed) return;
  for (const [part, markup] of deferred) {
    if (hasSelection(part)) continue;
    deferred.delete(part);
    morph(part, markup);
  }
  document.getElementById("paused").hidden = deferred.size === 0;
}

function updatePart(part, markup) {
  deferred.set(part, markup);
  applyDeferred();
}

// The click of a touch comes shortly after its release.
const RELEASE_MS = 100;
let releaseTimer;
addEventListener("pointerdown", () => {
  clearTimeout(releaseTimer);
  isPressed = true;
});
for (const name of ["pointerup", "pointercancel", "contextmenu", "blur"]) {
  addEventListener(name, () => {
    clearTimeout(releaseTimer);
    releaseTimer = setTimeout(() => {
      isPressed = false;
      applyDeferred();
    }, RELEASE_MS);
  });
}
document.addEventListener("selectionchange", applyDeferred);

// Sets a text that changes live, unless the viewer has selected it.
function setLiveText(element, text) {
  if (element.textContent !== text && !hasSelection(element)) element.textContent = text;
}

const RETRY_MS = 5_000;
// The server sends an event at least every 5 seconds.
const STALE_MS = 15_000;
const REOPEN_MS = 60_000;

const showStale = (isStale) => (document.getElementById("interrupted").hidden = !isStale);

// Calls `action` if an open source delivers none of the named events, and no heartbeat, for `limit` milliseconds.
// A proxy that buffers, or a connection that died unnoticed, causes no error event.
function onSilence(source, names, limit, action) {
  let timer;
  const restart = () => {
    clearTimeout(timer);
    timer = setTimeout(() => source.readyState !== EventSource.CLOSED && action(), limit);
  };
  for (const name of [...names, "heartbeat"]) source.addEventListener(name, restart);
  restart();
}

function warnWhenStale(source, names) {
  onSilence(source, names, STALE_MS, () => showStale(true));
  for (const name of [...names, "heartbeat"]) source.addEventListener(name, () => showStale(false));
}

// Streams only while the page is visible: all tabs share a small per-server connection limit. Each handler receives
// the parsed data of its event. Returns a function that ends the stream.
function stream(address, handlers) {
  let source;
  let retry;
  let isOver = false;
  const release = () => {
    clearTimeout(retry);
    source?.close();
  };
  const end = () => {
    isOver = true;
    release();
  };
  const open = () => {
    release();
    if (document.hidden || isOver) return;
    source = new EventSource(address);
    for (const [name, handle] of Object.entries(handlers)) {
      source.addEventListener(name, (event) => handle(JSON.parse(event.data)));
    }
    for (const name of ["last", "signed-out"]) source.addEventListener(name, end);
    source.addEventListener("signed-out", () => location.reload());
    warnWhenStale(source, Object.keys(handlers));
    onSilence(source, Object.keys(handlers), REOPEN_MS, open);
    source.addEventListener("error", () => {
      showStale(true);
      // Browsers retry after a network error, but not after an error response.
      if (source.readyState === EventSource.CLOSED) retry = setTimeout(open, RETRY_MS);
    });
  };
  document.addEventListener("visibilitychange", open);
  addEventListener("pagehide", release);
  addEventListener("pageshow", (event) => event.persisted && open());
  open();
  return end;
}

// The functions that end the streams of live fragments.
const streams = new Map();

function startLiveParts() {
  for (const [part, end] of streams) {
    if (part.isConnected) continue;
    end();
    streams.delete(part);
  }
  for (const part of document.querySelectorAll("[data-live]")) {
    const update = (markup) => updatePart(part, markup);
    if (!streams.has(part)) streams.set(part, stream(part.dataset.live, { part: update, last: update }));
  }
}
startLiveParts();

// Copies a command. Without access to the clipboard, selects it instead.
document.addEventListener("click", async (event) => {
  const button = event.target.closest("button[data-copy]");
  if (!button) return;
  const code = button.parentElement.querySelector("code");
  try {
    await navigator.clipboard.writeText(code.textContent);
    button.textContent = "Copied";
  } catch {
    getSelection().selectAllChildren(code);
    button.textContent = "Selected";
  }
  setTimeout(() => (button.textContent = "Copy"), 2_000);
});

// Editing a draft removes its preview, whose Apply button would save the earlier text.
for (const form of document.querySelectorAll("form[data-invalidates]")) {
  form.addEventListener("input", () => document.getElementById(form.dataset.invalidates).replaceChildren());
}

// Copies a chosen file into its form, in base64. A file and pasted text replace each other.
for (const upload of document.querySelectorAll(".upload")) {
  const [pasted, chooser, encoded] = upload.querySelectorAll("textarea, input");
  const store = (content, problem = "") => {
    encoded.value = content;
    chooser.setCustomValidity(problem);
  };
  const read = () => {
    const [file] = chooser.files;
    if (!file) return store("");
    pasted.value = "";
    const limit = Number(chooser.dataset.bytesMax);
    if (file.size > limit) {
      store("", `The file is larger than the limit of ${limit / 2 ** 20} MiB.`);
      return chooser.reportValidity();
    }
    store("", "The file is still being read.");
    const reader = new FileReader();
    reader.onload = () => file === chooser.files[0] && store(reader.result.split("base64,")[1] ?? "");
    reader.onerror = () => store("", `The file cannot be read: ${reader.error.message}`);
    reader.readAsDataURL(file);
  };
  chooser.addEventListener("change", read);
  addEventListener("pageshow", read);
  pasted.addEventListener("input", () => {
    chooser.value = "";
    store("");
  });
}

// Selects or clears all rows of a list.
for (const all of document.querySelectorAll("[data-select-all]")) {
  const boxes = [...all.form.querySelectorAll("td [type=checkbox]")];
  all.addEventListener("change", () => boxes.forEach((box) => (box.checked = all.checked)));
  for (const box of boxes) box.addEventListener("change", () => (all.checked = boxes.every((one) => one.checked)));
}

// A keyword such as `unlimited` takes no number.
for (const unit of document.querySelectorAll(".settings select[name=unit]")) {
  const update = () => {
    const isKeyword = "keyword" in unit.selectedOptions[0].dataset;
    Object.assign(unit.form.elements.value, { hidden: isKeyword, disabled: isKeyword, required: true });
  };
  unit.addEventListener("change", update);
  addEventListener("pageshow", update);
}

// Replaces the fields of a form that has succeeded with a link to an empty form, so that it is not submitted twice.
function finishForm(form, result) {
  const again = Object.assign(document.createElement("a"), { className: "button", href: location.pathname + location.search, textContent: "Start again" });
  form.querySelector(".actions").append(again);
  form.classList.add("done");
  result.after(form);
  result.tabIndex = -1;
  result.focus({ preventScroll: true });
}

// Inserts a form's response into the page, so that an error keeps what was entered, and a reload does not resubmit it.
document.addEventListener("submit", async (event) => {
  const form = event.target;
  if (!form.dataset.part) return;
  event.preventDefault();
  const part = document.getElementById(form.dataset.part);
  const button = form.querySelector("button");
  button.disabled = true;
  try {
    const body = new URLSearchParams(new FormData(form));
    const answer = await fetch(form.action, { method: "POST", body, headers: { "x-part": "1" } });
    if (answer.redirected) return location.assign(answer.url);
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    localizeTimes(page);
    part.replaceChildren(...(page.querySelector("main .problem") ?? page.body).cloneNode(true).childNodes);
    part.classList.toggle("problem", !answer.ok);
    if (answer.ok && "once" in form.dataset) finishForm(form, part);
  } catch {
    part.textContent = "No response from the server. The request may have succeeded, so check before you retry.";
  } finally {
    button.disabled = false;
  }
  startLiveParts();
  part.scrollIntoView({ block: "nearest" });
});

// Charts a device's messages, with a row for each numeric field.
const WINDOW_MS = 5 * 60_000;
const ROWS_MAX = 100;
const POINTS_MAX = 3_000;
const CHART = `<div class="chart" aria-hidden="true"><div class="y-axis"><span></span><span></span></div>
<svg viewBox="0 0 300 100" preserveAspectRatio="none"><polyline/><path class="latest"/></svg>
<div class="x-axis"><span></span><span></span></div></div>`;

function addRow(part, name) {
  const row = part.querySelector("tbody").insertRow();
  for (const head of part.querySelectorAll("th")) row.insertCell().dataset.head = head.textContent;
  row.cells[0].textContent = name;
  row.cells[4].innerHTML = CHART;
  part.hidden = false;
  return { row, points: [] };
}

// `text` is the number as the device sent it, and `exact` compares integers beyond 2^53 correctly.
const pointOf = (time, text) => ({ time, text, value: Number(text), exact: /^-?\d+$/.test(text) ? BigInt(text) : Number(text) });

function draw({ row, points }, now) {
  while (points.length > POINTS_MAX || (points.length > 1 && points[0].time < now - WINDOW_MS)) points.shift();
  const low = points.reduce((a, b) => (b.exact < a.exact ? b : a));
  const high = points.reduce((a, b) => (b.exact > a.exact ? b : a));
  [points.at(-1), low, high].forEach((point, place) => setLiveText(row.cells[place + 1], point.text));
  const [span, range] = [Math.max(now - points[0].time, 10_000), high.value - low.value];
  const labels = [range ? high.text : "", low.text, clock(now - span), clock(now)];
  row.querySelectorAll(".chart span").forEach((label, place) => setLiveText(label, labels[place]));
  const x = (time) => 300 * (1 - (now - time) / span);
  const y = (value) => 100 - (100 * (value - low.value)) / (range || 1);
  const line = points.map((point) => `${x(point.time).toFixed(1)},${y(point.value).toFixed(1)}`);
  row.querySelector("polyline").setAttribute("points", line.join(" "));
  row.querySelector(".latest").setAttribute("d", `M${line.at(-1)}h0`);
}

for (const part of document.querySelectorAll("[data-values]")) {
  const [rows, status] = [new Map(), document.getElementById("followed")];
  let frame;
  const values = ({ time_ms: time, topic, readings }) => {
    let note = readings.length ? "" : " (no JSON numbers)";
    for (const [name, text] of readings.flatMap(Object.entries)) {
      if (!rows.has(name) && rows.size < ROWS_MAX) rows.set(name, addRow(part, name));
      if (rows.has(name)) rows.get(name).points.push(pointOf(time, text));
      else note = ` (only ${ROWS_MAX} fields are shown)`;
    }
    setLiveText(status, `Last message: ${clock(time)}, on topic ${topic}${note}`);
    status.title = utc(time);
    cancelAnimationFrame(frame);
    frame = requestAnimationFrame(() => rows.forEach((row) => draw(row, time)));
  };
  stream(part.dataset.values, { values, note: (text) => (status.textContent = text) });
}

const TRACE_ROWS_MAX = 1_000;

// Each request starts a new trace. Unlike other streams, this one therefore never reconnects, and continues while the
// page is hidden.
for (const part of document.querySelectorAll("[data-trace]")) {
  const [status, notes, stop] = ["traced", "trace-notes", "trace-stop"].map((id) => document.getElementById(id));
  const [body, heads] = [part.querySelector("tbody"), part.querySelectorAll("th")];
  const source = new EventSource(part.dataset.trace);
  warnWhenStale(source, ["update"]);
  const end = (text) => {
    source.close();
    showStale(false);
    status.textContent = text;
    status.classList.remove("on");
    stop.hidden = true;
  };
  source.addEventListener("update", (event) => {
    const update = JSON.parse(event.data);
    if (!status.classList.contains("on")) status.textContent = `Tracing until ${clock(update.ends_ms)}.`;
    status.classList.add("on");
    updatePart(notes, update.notes);
    for (const cells of update.rows) {
      const row = body.insertRow(0);
      cells.forEach((textContent, n) => (Object.assign(row.insertCell(), { textContent }).dataset.head = heads[n].textContent));
      if (cells[0]) Object.assign(row.cells[0], { textContent: localIso(cells[0]).slice(11), title: utc(cells[0]) });
    }
    while (body.rows.length > TRACE_ROWS_MAX) body.deleteRow(-1);
    part.hidden = body.rows.length === 0;
  });
  source.addEventListener("last", (event) => end(JSON.parse(event.data)));
  source.addEventListener("error", () => end("The trace was interrupted. Select Start to begin another."));
  stop.querySelector("button").addEventListener("click", () => end("The trace has ended."));
  addEventListener("pagehide", () => end("The trace has ended."));
}
