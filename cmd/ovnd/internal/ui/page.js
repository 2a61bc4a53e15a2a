"use strict";
const $ = id => document.getElementById(id);
let now = null, before = null, reasons = {}, paused = false, open = null;

// make returns an element. Users' text is always set as text.
function make(tag, className, text) {
  const e = document.createElement(tag);
  if (className) e.className = className;
  if (text !== undefined) e.textContent = text;
  return e;
}
const set = (e, text) => { if (e.textContent !== text) e.textContent = text; };

// keyed makes the children of parent those of items. Existing ones stay, and so does the focus.
function keyed(parent, items, key, create, update) {
  const old = new Map([...parent.children].map(e => [e.dataset.key, e]));
  let at = parent.firstElementChild;
  for (const item of items) {
    const k = String(key(item));
    let e = old.get(k);
    old.delete(k);
    if (!e) { e = create(item); e.dataset.key = k; }
    if (e !== at) parent.insertBefore(e, at); else at = at.nextElementSibling;
    update(e, item);
  }
  for (const e of old.values()) e.remove();
}

const units = ["bit/s", "kbit/s", "Mbit/s", "Gbit/s"];
function bits(rate) {
  let i = 0;
  for (rate *= 8; rate >= 1000 && i < 3; i++) rate /= 1000;
  return (rate >= 100 || i === 0 ? rate.toFixed(0) : rate.toPrecision(2)) + " " + units[i];
}
const trip = s => !s ? "" : s < .001 ? Math.round(s * 1e6) + " µs" : (s * 1000).toPrecision(2) + " ms";
const clock = t => new Date(t).toLocaleTimeString();
const hue = name => { let h = 0; for (const c of name) h = (h * 31 + c.codePointAt(0)) % 360; return `hsl(${h} 60% 50%)`; };

// allCounters returns the counters of this node, and of the others that have answered.
const allCounters = state => [state.counters, ...(state.counters.Others || []).map(n => n.Counters).filter(Boolean)];
const countersOf = (state, nodeID) => state && allCounters(state).find(c => c.NodeID === nodeID);
const taskCounters = (t, c = countersOf(now, t.node)) => c?.Tasks?.find(x => x.TaskID === t.id || x.Id === t.id);

// rates returns bytes a second of an entry of a node's counters, in and out.
const rates = (list, match) => ratesOf(c => c[list]?.find(match));
function ratesOf(pick, nodeID = now.counters.NodeID) {
  const late = countersOf(now, nodeID), early = countersOf(before, nodeID);
  const a = late && pick(late), b = early && pick(early);
  const seconds = a && b ? (Date.parse(late.Time) - Date.parse(early.Time)) / 1000 : 0;
  if (!a || !b || seconds <= 0) return { rx: 0, tx: 0, entry: a };
  return { rx: Math.max(a.RxBytes - b.RxBytes, 0) / seconds, tx: Math.max(a.TxBytes - b.TxBytes, 0) / seconds, entry: a };
}

const chosen = () => $("network").value;
const serviceOf = t => now.services.find(s => s.id === t.service);
function onNetwork(t) {
  if (!chosen()) return true;
  const s = serviceOf(t), c = taskCounters(t);
  return !!(s?.networks?.includes(chosen()) || c?.Networks?.some(n => n.Name === chosen()));
}

function newNode() {
  const e = make("article", "node");
  e.append(make("h3"), make("p", "about"), make("p", "rate"), make("ul", "tasks"));
  return e;
}
function showNode(e, n) {
  e.classList.toggle("down", !["ready", ""].includes(n.state || ""));
  set(e.querySelector("h3"), n.name || n.ip);
  const link = n.self && now.counters.Link;
  const about = [n.self ? "this node" : "", link ? "guest" : n.role, n.state !== "ready" ? n.state : "", n.ip].filter(Boolean);
  set(e.querySelector(".about"), about.join(" · "));
  const r = n.self ? ratesOf(c => c.Link) : rates("Peers", p => p.NodeID ? p.NodeID === n.id || p.IP === n.id : p.IP === n.ip);
  const rate = e.querySelector(".rate");
  rate.hidden = !r.entry;
  set(rate, `↓ ${bits(r.tx)}  ↑ ${bits(r.rx)}` + (r.entry?.RoundTrip ? ` · ${trip(r.entry.RoundTrip)}` : "") + [r.entry?.Path, r.entry?.Packets].filter(Boolean).map(s => ` · ${s}`).join(""));
  rate.title = "from this node, and to it";
  e.traffic = r.rx + r.tx;
  keyed(e.querySelector("ul"), now.tasks.filter(t => t.node === n.id && onNetwork(t)), t => t.id, t => {
    const li = make("li"), b = make("button", "task");
    b.append(make("span"), " ", make("small"));
    b.addEventListener("click", () => show({ task: t.id }));
    li.append(b);
    return li;
  }, (li, t) => {
    const b = li.firstElementChild, s = serviceOf(t);
    b.style.setProperty("--hue", hue(s ? s.name : t.name));
    b.classList.toggle("bad", ["failed", "rejected", "orphaned", "unhealthy", "unreachable"].includes(t.state));
    set(b.querySelector("span"), t.name);
    set(b.querySelector("small"), t.state === "running" ? "" : t.state);
  });
}

// wire draws a line from this node to each other one, wider with more traffic.
function wire() {
  const box = $("map").getBoundingClientRect(), from = $("self").firstElementChild?.getBoundingClientRect();
  const lines = [];
  if (from) for (const e of $("peers").children) {
    const to = e.getBoundingClientRect();
    const x1 = from.left + from.width / 2 - box.left, y1 = from.bottom - box.top;
    const x2 = to.left + to.width / 2 - box.left, y2 = to.top - box.top, bend = Math.min((y2 - y1) / 2, 60);
    const d = `M${x1} ${y1}C${x1} ${y1 + bend} ${x2} ${y2 - bend} ${x2} ${y2}`;
    const width = e.traffic > 50 ? Math.min(1.5 + Math.log10(e.traffic / 50), 9) : 1.5;
    lines.push({ key: e.dataset.key, d, width });
    if (e.traffic > 50) lines.push({ key: e.dataset.key + "~", d, width: Math.min(width, 4), flow: true });
  }
  keyed($("wires"), lines, l => l.key, () => document.createElementNS("http://www.w3.org/2000/svg", "path"), (p, l) => {
    p.setAttribute("d", l.d);
    p.setAttribute("stroke-width", l.width);
    p.setAttribute("class", l.flow ? "flow" : "");
  });
}

function showServices() {
  const onChosen = now.services.filter(s => !chosen() || s.networks.includes(chosen())), list = onChosen.filter(s => matchesSearch(s.name));
  $("no-services").hidden = onChosen.length > 0;
  keyed($("services"), list, s => s.id, s => {
    const tr = make("tr"), b = make("button");
    b.addEventListener("click", () => show({ service: s.id }));
    for (const c of ["", "n", "n", "n", "n wide", "wide ports", "wide"]) tr.append(make("td", c));
    tr.firstElementChild.append(b);
    return tr;
  }, (tr, s) => {
    const td = tr.children, total = now.totals.services?.[s.name];
    set(td[0].firstElementChild, s.name);
    set(td[1], `${s.running}/${s.desired}`);
    td[1].classList.toggle("bad", s.running < s.desired);
    set(td[2], String(total?.connections || 0));
    set(td[3], bits(total?.byteRate || 0));
    set(td[4], trip(total?.roundTrip));
    set(td[5], s.ports.join("\n"));
    set(td[6], s.image);
  });
}

function showGuests() {
  const all = now.counters.Guests, list = (all?.Connected || []).filter(g => !chosen() || g.Networks.includes(chosen()));
  $("guests-section").hidden = !all;
  $("no-guests").hidden = list.length > 0;
  keyed($("guests"), list, g => g.ID, () => { const tr = make("tr"); for (const c of ["", "", "n", "wide", "wide", "wide"]) tr.append(make("td", c)); return tr; }, (tr, g) => {
    const r = ratesOf(c => c.Guests?.Connected?.find(x => x.ID === g.ID)?.Link);
    const from = [g.From, g.Link?.Path].filter(Boolean).join(" · "), ends = g.ExpiresAt ? new Date(g.ExpiresAt).toLocaleString() : "never";
    [g.Name, g.Invitation, bits(r.rx + r.tx), g.Networks.join(", "), from, ends].forEach((text, i) => set(tr.children[i], text));
  });
}

function showDrops() {
  const source = now.totals.drops?.[chosen()];
  const list = Object.entries(source || {}).sort((a, b) => b[1] - a[1]);
  $("no-drops").hidden = list.length > 0;
  $("drops-table").hidden = list.length === 0;
  keyed($("drops"), list, d => d[0], () => { const tr = make("tr"); for (const c of ["", "n", "", ""]) tr.append(make("td", c)); return tr; }, (tr, [why, n]) => {
    const about = reasons[why] || {};
    [why, n.toLocaleString(), about.cause || "", about.remedy || ""].forEach((text, i) => set(tr.children[i], text));
  });
}

function fact(name, ...values) {
  values = values.filter(Boolean);
  if (!values.length) return;
  const dd = make("dd");
  values.forEach((v, i) => { if (i) dd.append(make("br")); dd.append(v instanceof Node ? v : String(v)); });
  $("facts").append(make("dt", "", name), dd);
}

// show opens the details of a task or service.
function show(what) { open = what; detail(); $("detail").showModal(); }
function detail() {
  if (!open) return;
  $("facts").replaceChildren();
  const t = now.tasks.find(t => t.id === open.task), s = now.services.find(s => s.id === (open.service || t?.service));
  if (!t && !s) { set($("detail-title"), "It has ended"); return; }
  set($("detail-title"), t ? t.name : s.name);
  if (t) {
    const c = taskCounters(t);
    fact("State", t.state + (t.since ? " since " + clock(t.since) : ""));
    if (t.error) fact("Error", make("span", "bad", t.error));
    fact("Node", now.nodes.find(n => n.id === t.node)?.name);
    if (c) {
      const r = ratesOf(node => taskCounters(t, node), t.node);
      fact("Networks", ...c.Networks.map(n => `${n.Name}: ${n.Address}`));
      fact("Traffic", `${bits(r.rx)} in, ${bits(r.tx)} out, ${c.Connections} connections`);
      const name = t.name.replace(/(\.\d+)\..*/, "$1");
      fact("Commands", make("code", "", `ovnd exec -it ${name} sh`), make("code", "", `ovnd capture ${name} | wireshark -k -i -`));
    }
  }
  if (s) {
    fact("Service", t && s.name);
    fact("Image", s.image);
    fact("Ports", s.ports.join(", "));
    fact("Update", s.update);
    if (!t && s.compose) fact("Commands", make("code", "", `ovnd flows --from ${s.name}`), make("code", "", `ovnd capture ${s.name} | wireshark -k -i -`));
    else if (!t) {
      for (const c of now.counters.Services?.filter(c => c.Id === s.id) || [])
        fact(`${c.Network}, from this node`, c.VIP && `VIP ${c.VIP}`, ...c.Backends.map(b => `${b.Name || b.Address}: ${b.Connections} connections${b.RoundTrip ? ", " + trip(b.RoundTrip) : ""}${b.Draining ? ", draining" : ""}`));
      fact("Commands", make("code", "", `ovnd service ps --no-trunc ${s.name}`), make("code", "", `ovnd service logs ${s.name}`));
    }
  }
}

function render() {
  const c = now.counters, own = now.nodes.find(n => n.self);
  $("error").hidden = !now.error;
  set($("error"), now.error || "");
  const warnings = [...(c.Warnings || []).map(w => `${w.Cause}. ${w.Remedy}.`), ...now.nodes.filter(n => !n.self).flatMap(n => (n.warnings?.split("\n") || []).map(w => `${n.name}: ${w}`))];
  for (const n of c.Others || []) if (n.Error) warnings.push(`The figures lack those of ${n.Hostname}: ${n.Error}`);
  for (const f of new Set(now.faults)) warnings.push(`Fault ${f}.`);
  $("warnings").hidden = warnings.length === 0;
  keyed($("warnings"), warnings, w => w, w => make("li", "", w), () => {});
  set($("title"), c.Hostname || "ovnd");
  const running = now.tasks.filter(t => t.state === "running").length, count = (n, w) => `${n} ${w}${n === 1 ? "" : "s"}`;
  set($("summary"), `${count(now.nodes.length, "node")}, ${count(now.services.length, "service")}, ${running} of ${count(now.tasks.length, "task")} running` + (c.Guests ? `, ${count(c.Guests.Connected?.length || 0, "guest")}` : "") +
    (now.manager ? "" : `; a ${c.Link ? "guest" : "worker"} knows only its own part`));
  const networks = [...new Set(allCounters(now).flatMap(node => node.Networks || []).map(n => n.Name))].sort();
  keyed($("network"), ["", ...networks], n => n, n => { const o = make("option", "", n || "all"); o.value = n; return o; }, () => {});
  keyed($("self"), own ? [own] : [], n => n.id, newNode, showNode);
  keyed($("peers"), now.nodes.filter(n => !n.self), n => n.id, newNode, showNode);
  showGraph();
  wire();
  showServices();
  showGuests();
  showDrops();
  keyed($("events"), now.events, e => e.time + e.text, e => { const li = make("li"); li.append(make("time", "", clock(e.time)), e.text); return li; }, () => {});
  if (!now.events.length && !$("events").children.length) $("events").append(make("li", "none", "Nothing happened since this page was opened."));
  if ($("detail").open) detail();
}

async function load(path, key = sessionStorage.getItem("key")) {
  const r = await fetch(path, { headers: { Authorization: "Bearer " + key } });
  if (!r.ok) throw Object.assign(new Error(await r.text()), { refused: r.status === 403 });
  return r.json();
}
// enter takes the key out of the address and keeps it for this tab.
async function enter() {
  const given = location.hash.slice(1);
  if (!given) return;
  history.replaceState(null, "", "/");
  try { sessionStorage.setItem("key", await load("key", given)); } catch { /* tick tells it, unless the tab has a key */ }
}
async function tick() {
  if (!paused && !document.hidden) {
    try {
      const next = await load("state");
      for (const k of ["nodes", "services", "tasks", "events"]) next[k] ||= [];
      if (next.counters.Time !== now?.counters.Time) before = now;
      now = next;
      render();
    } catch (e) {
      $("error").hidden = false;
      set($("error"), e.refused ? e.message : "The page has lost its program. Run ovnd ui again. (" + e.message + ")");
    }
  }
  setTimeout(tick, 1000);
}
$("pause").addEventListener("click", e => { paused = !paused; e.target.setAttribute("aria-pressed", paused); set(e.target, paused ? "Go on" : "Pause"); });
$("network").addEventListener("change", () => now && render());
$("detail").addEventListener("close", () => { open = null; });
addEventListener("resize", () => now && render());
addEventListener("hashchange", enter);
enter().then(() => {
  load("reasons").then(r => { reasons = r; if (now) showDrops(); }, () => {});
  tick();
});
