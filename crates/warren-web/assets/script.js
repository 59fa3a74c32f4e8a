// Live updates and keyboard shortcuts. This is progressive enhancement: links and forms work
// without it.
"use strict";

const main = document.getElementById("main");
const fresh = document.getElementById("fresh");
const said = document.getElementById("said");
const help = document.getElementById("help");

// A page is stale after this long without an event. The server sends one at least every five
// seconds.
const OLD_MS = 12000;

// When the latest data arrived, by the server's clock and by ours.
const loaded = fresh.querySelector("time");
let newest = { server: loaded ? Date.parse(loaded.dateTime) : Date.now(), here: Date.now() };
let isLost = false;
let source = null;
// The cluster state index that triggered the latest update.
let seenIndex = "";

// ---- Times

function spell(seconds) {
  const [m, h, d] = [60, 3600, 86400].map((length) => Math.floor(seconds / length));
  const pair = (large, unit, small, subunit) => large + unit + (small > 0 ? small + subunit : "");
  if (d > 0) return pair(d, "d", h % 24, "h");
  return h > 0 ? pair(h, "h", m % 60, "m") : m > 0 ? pair(m, "m", seconds % 60, "s") : `${seconds}s`;
}

// Log lines keep their exact times, because people match them against other logs.
function showAges(part) {
  for (const time of part.querySelectorAll("time[datetime]:not([data-clock], [data-exact], .log time)")) {
    const minutes = Math.trunc((Date.now() - new Date(time.dateTime)) / 60000);
    const length = minutes === 0 ? "under 1m" : spell(Math.abs(minutes) * 60);
    const text = new Date(time.dateTime) > Date.now() + 5000 ? `in ${length}` : `${length} ago`;
    if (time.textContent !== text) time.textContent = text;
  }
}
setInterval(() => showAges(document), 5000);

function prepare(part) {
  for (const time of part.querySelectorAll("time[datetime]")) {
    const at = new Date(time.dateTime);
    time.title = at.toLocaleString();
    time.textContent = "clock" in time.dataset ? at.toLocaleTimeString() : time.title;
    // A history covers a week, so the weekday is enough.
    if ("exact" in time.dataset) time.textContent = at.toLocaleString([], { weekday: "short", hour: "numeric", minute: "2-digit" });
  }
  showAges(part);
  for (const left of part.querySelectorAll("[data-left]")) {
    left.due = Date.now() + Number(left.dataset.left);
  }
  const words = part.querySelector("[data-say]")?.dataset.say;
  // Only touch the live region when its text changes, so that screen readers don't repeat
  // themselves.
  if (words && words !== said.textContent) said.textContent = words;
}

// ---- Changes

// When the user last followed a link or submitted a form. A reload would abort that navigation if
// it's still pending.
let left = 0;
addEventListener("beforeunload", () => { left = Date.now(); });

function reload() {
  if (Date.now() - left < 5000) setTimeout(reload, 1000);
  else location.reload();
}

function lose(why) {
  isLost = true;
  document.body.classList.add("lost");
  const at = new Date(newest.server).toLocaleTimeString();
  fresh.textContent = `As of ${at}: ${why}`;
}

// Deferred updates for parts that the user is interacting with.
const waiting = new Map();
// The part under an active pointer press. Replacing it before the release would swallow the click.
let pressed = null;

// Whether the user is clicking in the part, or has scrolled up or selected text in a log.
function isInUse(part) {
  const selected = getSelection();
  const hasSelected = !selected.isCollapsed && part.contains(selected.anchorNode);
  return part === pressed || (part.id === "lines" && (part.scrollTop < -1 || hasSelected));
}

function resume() {
  for (const event of [...waiting.values()]) update(event);
}

// The part's links with this href. There can be several, since a node can appear in more than one
// table row.
function links(part, address) {
  return [...part.querySelectorAll("a")].filter((link) => link.getAttribute("href") === address);
}

function update(event) {
  const [id, ...lines] = event.data.split("\n");
  const part = document.getElementById(id);
  // The page shows an error, or is from another version of Warren.
  if (!part) return reload();
  const isPaused = isInUse(part);
  part.classList.toggle("paused", isPaused);
  if (isPaused) return waiting.set(part, event);
  waiting.delete(part);
  const focused = document.activeElement;
  const address = part.contains(focused) ? focused.getAttribute("href") : null;
  const index = links(part, address).indexOf(focused);
  part.innerHTML = lines.join("\n");
  part.hidden = part.childNodes.length === 0;
  prepare(part);
  if (id === "title") document.title = `${part.textContent} · Warren`;
  if (index < 0) return;
  const same = links(part, address);
  // Restore focus without scrolling: the user may have scrolled away from the link.
  (same[index] ?? same.at(-1))?.focus({ preventScroll: true });
}

function connect() {
  source?.close();
  const address = new URL(location.href);
  if (seenIndex) address.searchParams.set("seen", seenIndex);
  source = new EventSource(address.pathname + address.search);
  source.addEventListener("part", update);
  source.addEventListener("now", (event) => {
    seenIndex = event.lastEventId;
    newest = { server: Number(event.data), here: Date.now() };
    isLost = false;
    document.body.classList.remove("lost");
    fresh.textContent = "Live";
  });
  source.addEventListener("lost", (event) => lose(event.data));
  source.addEventListener("over", () => reload());
  source.addEventListener("error", () => {
    lose("connecting again");
    // EventSource doesn't reconnect if the response isn't an event stream.
    if (source.readyState === EventSource.CLOSED) setTimeout(connectAgain, 3000);
  });
}

async function connectAgain() {
  const answer = await fetch(location.href).catch(() => null);
  // The session has ended or the page is gone; reloading shows which.
  if (answer && answer.status < 500) reload();
  else connect();
}

if (document.body.hasAttribute("data-live")) {
  connect();
  document.addEventListener("scroll", resume, true);
  document.addEventListener("selectionchange", resume);
  document.addEventListener("pointerdown", (event) => { pressed = event.target.closest("section"); });
  for (const end of ["pointerup", "pointercancel"]) {
    document.addEventListener(end, () => {
      pressed = null;
      // Let the click event fire first.
      setTimeout(resume);
    });
  }
  // Browsers allow only six connections per server without TLS, so only visible tabs keep their
  // stream open.
  document.addEventListener("visibilitychange", () => {
    source.close();
    if (document.visibilityState === "visible") connect();
    else lose("paused while nobody looks");
  });
  setInterval(() => {
    if (!isLost && Date.now() - newest.here > OLD_MS) lose("the server is silent");
    if (isLost) return;
    for (const left of document.querySelectorAll("[data-left]")) {
      left.textContent = spell(Math.max(0, Math.round((left.due - Date.now()) / 1000)));
    }
  }, 1000);
}
prepare(document);

// ---- Keyboard

let isGoing = false;

function move(by) {
  const rows = [...main.querySelectorAll("[data-row]")];
  const at = rows.indexOf(document.activeElement);
  const next = at < 0 ? (by > 0 ? 0 : rows.length - 1) : at + by;
  rows[Math.min(Math.max(next, 0), rows.length - 1)]?.focus();
}

document.addEventListener("keydown", (event) => {
  const isTyping = event.target.matches("input, textarea, select");
  if (isTyping || help.open || event.ctrlKey || event.altKey || event.metaKey) return;
  if (isGoing) {
    isGoing = false;
    const link = [...document.querySelectorAll("nav a")].find((a) => a.dataset.key === event.key);
    if (link) return link.click();
  }
  const search = document.querySelector("input[type=search]");
  if (event.key === "g") isGoing = true;
  else if (event.key === "j") move(1);
  else if (event.key === "k") move(-1);
  else if (event.key === "?") help.showModal();
  else if (event.key === "/" && search) search.focus();
  else return;
  event.preventDefault();
});
