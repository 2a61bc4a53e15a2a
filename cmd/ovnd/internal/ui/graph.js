
// The graph of who talks to whom, its table of edges, and the flows of an edge.

// A graph with more edges labels only those of the highlighted party, and the denied and failed ones.
const maxLabelledEdges = 16;
// A graph that is too wide shrinks to this scale, and then scrolls.
const minScale = .7;
// From this share of failed connections on, an edge is not drawn as a healthy one. Below it, only its label has a mark.
const minFailedShare = .05;
const ways = {
  "sealed": "Packets between the two are sealed (encrypted and authenticated) wherever they cross a wire.",
  "clear": "Packets between the nodes of the two are not sealed. A network with --opt encrypted or ovnd up --seal all seals them.",
  "partly clear": "Some packets between the two are not sealed. A network with --opt encrypted or ovnd up --seal all seals them.",
  "one node": "Both ends run on one node, so their packets cross no wire.",
  "outside": "One end is outside the swarm. Only the application's own TLS encrypts that way.",
  "unknown": "An end is not running, a node has not answered, or this node cannot see the whole way.",
};
const graph = { parties: new Map(), edges: [], filtered: 0, layout: null, shape: "", pinned: null, hovered: null, focused: null, tabStop: null, openEdge: null };

const svg = (tag, className) => { const e = document.createElementNS("http://www.w3.org/2000/svg", tag); e.setAttribute("class", className); return e; };
const moveTo = (e, x, y) => { e.style.left = x + "px"; e.style.top = y + "px"; };
const newRow = classes => { const tr = make("tr"); tr.append(...classes.map(c => make("td", c))); return tr; };
const touches = (edge, id) => edge.from === id || edge.to === id;
const isDenied = edge => "denied" in edge.verdicts || edge.wouldDeny === true;
const deniedText = edge => edge.wouldDeny ? "✕ would be denied" : "✕ denied";
const verdictText = f => f.Verdict + (f.WouldDeny ? " (would be denied)" : f.OpenerUnknown ? " (opener unknown)" : "");
const edgeName = edge => `${graph.parties.get(edge.from).name} → ${graph.parties.get(edge.to).name}`;
const portText = f => !f.Proto ? "-" : f.Proto === "icmp" ? "ping" : (f.Port || "*") + (f.Proto === "tcp" ? "" : "/" + f.Proto);
const sealingClass = edge => ({ "sealed": "sealed", "clear": "clear", "partly clear": "clear" })[edge.sealing] || "";

// failedShare returns the part of an edge's connections that were denied or have failed, from 0 to 1.
function failedShare(edge) {
  const all = Object.values(edge.verdicts).reduce((sum, n) => sum + n, 0);
  return all ? 1 - (edge.verdicts.ok || 0) / all : 0;
}

// lookOf returns the classes of an edge's line.
function lookOf(edge) {
  if (edge.wouldDeny) return "audited";
  if ("ok" in edge.verdicts) return (sealingClass(edge) + (failedShare(edge) >= minFailedShare ? " partly" : "")).trim();
  return isDenied(edge) ? "denied" : "failed";
}

function byteSize(n) {
  let i = 0;
  for (; n >= 1000 && i < 4; i++) n /= 1000;
  return (i && n < 10 ? n.toFixed(1) : n.toFixed(0)) + " " + ["B", "kB", "MB", "GB", "TB"][i];
}

// selectGraph keeps the edges and parties of the chosen network that pass the filters, and returns the services without edges.
function selectGraph() {
  const all = new Map((now.graph.parties || []).map(p => [p.id, p]));
  const services = new Set(now.services.filter(s => !chosen() || s.networks.includes(chosen())).map(s => s.name));
  const onChosen = edge => {
    const ends = [all.get(edge.from), all.get(edge.to)].filter(p => p.kind === "service");
    return !chosen() || ends.length > 0 && ends.every(p => services.has(p.name));
  };
  const onNetwork = (now.graph.edges || []).filter(onChosen);
  graph.edges = onNetwork.filter(e => passesFilters(e, all)).map(e => ({ ...e, key: JSON.stringify([e.from, e.to]), look: lookOf(e) }));
  graph.filtered = onNetwork.length - graph.edges.length;
  graph.parties = new Map(graph.edges.flatMap(e => [e.from, e.to]).sort().map(id => [id, all.get(id)]));
  for (const role of ["pinned", "hovered", "focused", "tabStop"]) if (!graph.parties.has(graph[role])) graph[role] = null;
  for (const p of onNetwork.flatMap(e => [all.get(e.from), all.get(e.to)])) if (p.kind === "service") services.delete(p.name);
  return [...services].filter(matchesSearch);
}

function showGraph() {
  $("graph-section").hidden = !now.graph;
  if (!now.graph) return;
  const silent = selectGraph(), warnings = now.graph.warnings || [], empty = graph.edges.length === 0;
  $("graph-warnings").hidden = warnings.length === 0;
  keyed($("graph-warnings"), warnings, w => w, w => make("li", "", w), () => {});
  for (const id of ["graph-scroll", "legend", "edges-scroll", "graph-help"]) $(id).hidden = empty;
  showScope(silent, empty);
  showFilters();
  updateLayout();
  showFrames();
  showParties();
  showLines();
  showEdgeTable();
  highlight();
  showFlows();
}

function showScope(silent, empty) {
  const { since, swarm, warnings } = now.graph;
  let text = silent.length ? `No connections in the last hour: ${silent.join(", ")}` : "";
  if (empty) text = "No connections in the last hour.";
  if (graph.filtered) text = `The filters hide ${graph.filtered} of ${graph.filtered + graph.edges.length} edges. ${empty ? "" : text}`.trim();
  if (!since) text = warnings?.length ? "No flows to draw." : "Reading the flow log …";
  $("silent").hidden = !text;
  set($("silent"), text);
  set($("graph-scope"), since ? `Connections ${swarm ? "of the whole swarm" : "with an end on this node"} since ${new Date(since).toLocaleString()}.` : "");
}

// updateLayout lays the graph out again only if its edges or its room have changed, so that nothing moves between ticks.
function updateLayout() {
  const room = $("graph-scroll").clientWidth, parties = [...graph.parties.values()];
  const shape = JSON.stringify([room, graph.edges.map(e => [e.key, e.look]), parties.map(p => [p.name.length, p.stack, !p.rules])]);
  if (shape === graph.shape) return;
  graph.shape = shape;
  graph.layout = layOut(parties, graph.edges, room, graph.layout);
  const scale = Math.min((room - 1) / graph.layout.width, 1);
  $("graph").style.zoom = Math.max(scale, minScale);
  $("graph").style.width = graph.layout.width + "px";
  $("graph").style.height = graph.layout.height + "px";
  const scrolls = parties.length > 0 && scale < minScale;
  if (scrolls && $("scroll-hint").hidden) scrollToCenter(room);
  $("scroll-hint").hidden = !scrolls;
}

// scrollToCenter scrolls to the chosen party, or else to the one with the most edges.
function scrollToCenter(room) {
  const degree = b => b.clients.length + b.servers.length, boxes = graph.layout.boxes;
  const box = boxes.get(graph.pinned) || [...boxes.values()].sort((a, b) => degree(b) - degree(a))[0];
  $("graph-scroll").scrollLeft = (box.x + box.width / 2) * minScale - room / 2;
}

function showFrames() {
  keyed($("frames"), graph.layout.frames, f => f.stack, f => make("div", "", f.stack), (e, f) => {
    moveTo(e, f.x, f.y);
    e.style.width = f.width + "px";
    e.style.height = f.height + "px";
  });
}

function newParty({ id }) {
  const b = make("button");
  const track = (event, role, value) => b.addEventListener(event, () => { graph[role] = value(); highlight(); });
  track("pointerenter", "hovered", () => id);
  track("pointerleave", "hovered", () => null);
  track("focus", "focused", () => b.matches(":focus-visible") ? id : null);
  track("blur", "focused", () => null);
  b.addEventListener("click", () => pin(graph.pinned === id ? null : id));
  b.addEventListener("keydown", event => onPartyKey(event, id));
  return b;
}

// showParties draws the boxes. Together they are one tab stop.
function showParties() {
  const boxes = graph.layout.boxes;
  graph.tabStop ??= [...boxes.values()].sort((a, b) => a.x - b.x || a.y - b.y)[0]?.party.id;
  keyed($("parties"), graph.parties.values(), p => p.id, newParty, (b, p) => {
    const box = boxes.get(p.id);
    set(b, p.name);
    b.title = [p.name, p.rules, p.egress].filter(Boolean).join("\n");
    b.classList.toggle("has-rules", !!p.rules);
    b.dataset.kind = p.kind;
    b.tabIndex = p.id === graph.tabStop ? 0 : -1;
    b.setAttribute("aria-pressed", p.id === graph.pinned);
    b.style.width = box.width + "px";
    moveTo(b, box.x, box.y - boxHeight / 2);
  });
}

// pin keeps a party highlighted and limits the table to its edges. null shows all edges again.
function pin(id) {
  graph.pinned = id;
  graph.tabStop = id ?? graph.tabStop;
  showGraph();
}

// onPartyKey moves the focus to the nearest box in the direction of an arrow key.
function onPartyKey(event, id) {
  if (event.key === "Escape") pin(null);
  const direction = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] }[event.key];
  if (!direction || event.altKey) return;
  event.preventDefault();
  const [dx, dy] = direction, from = graph.layout.boxes.get(id);
  const ahead = [...graph.layout.boxes.values()].filter(b => dx ? (b.x - from.x) * dx > 0 : b.x === from.x && (b.y - from.y) * dy > 0);
  const next = ahead.sort((a, b) => (a.x - b.x) * dx || Math.abs(a.y - from.y) - Math.abs(b.y - from.y))[0];
  if (!next) return;
  graph.tabStop = next.party.id;
  graph.hovered = null;
  showParties();
  $("parties").querySelector("[tabindex='0']").focus();
}

function newLine({ key }) {
  const g = svg("g", "");
  g.append(svg("path", "line"), svg("path", "head"), svg("path", "target"), svg("title", ""));
  g.addEventListener("click", () => openEdge(key));
  return g;
}

// showLines draws the edges, wider with more traffic, and the denied ones on top.
function showLines() {
  keyed($("lines"), [...graph.edges].sort((a, b) => isDenied(a) - isDenied(b)), e => e.key, newLine, (g, e) => {
    const [line, head, target, title] = g.children, path = pathOf(graph.layout.routes.get(e.key));
    g.setAttribute("class", e.look);
    line.setAttribute("d", path.line);
    line.setAttribute("stroke-width", Math.min(1.2 + .6 * Math.log10(1 + e.byteRate / 100), 5).toFixed(1));
    head.setAttribute("d", path.head);
    target.setAttribute("d", path.line);
    set(title, `${edgeName(e)}: ${bits(e.byteRate)}, ${e.sealing}`);
  });
}

// highlight dims all but one party, its edges and their other ends.
function highlight() {
  const id = graph.hovered ?? graph.focused ?? graph.pinned;
  const lit = graph.edges.filter(e => !id || touches(e, id));
  const keys = new Set(lit.flatMap(e => [e.key, e.from, e.to]));
  for (const e of [...$("lines").children, ...$("parties").children]) e.classList.toggle("dim", !keys.has(e.dataset.key));
  const all = id || lit.length <= maxLabelledEdges;
  $("graph").classList.toggle("dense", !all);
  showLabels(all ? lit : lit.filter(e => isDenied(e) || hasFailures(e)));
}

// placeLabels returns a free spot for each label. Denied edges choose first, and get one in any case.
function placeLabels(edges) {
  const placed = [];
  const free = spot => placed.every(p => Math.abs(p.x - spot.x) > 88 || Math.abs(p.y - spot.y) > 18);
  for (const edge of [...edges].sort((a, b) => isDenied(b) - isDenied(a))) {
    const spots = labelSpots(graph.layout.routes.get(edge.key));
    const spot = spots.find(free) || isDenied(edge) && spots[0];
    if (spot) placed.push({ edge, ...spot });
  }
  return placed;
}

function labelText(edge) {
  if (edge.look === "denied" || edge.look === "audited") return deniedText(edge);
  if (edge.look === "failed") return "! " + Object.keys(edge.verdicts)[0];
  if (edge.look.endsWith("partly")) return `${Math.min(Math.round(100 * failedShare(edge)), 99)} % failed`;
  return edge.byteRate ? bits(edge.byteRate) : "idle";
}

function showLabels(edges) {
  keyed($("labels"), placeLabels(edges), l => l.edge.key, l => {
    const label = make("span");
    label.append(make("span", "lock"), make("span"), make("b", "bad"));
    label.addEventListener("click", () => openEdge(l.edge.key));
    return label;
  }, (label, { edge, x, y }) => {
    label.className = edge.look;
    set(label.children[1], labelText(edge));
    set(label.children[2], (edge.look !== "denied" && "denied" in edge.verdicts ? " ✕" : "") + (edge.look !== "failed" && hasFailures(edge) ? " !" : ""));
    moveTo(label, x, y);
  });
}

function newEdgeRow({ key }) {
  const tr = newRow(["", "wide", "n", "n wide", "wide", ""]), b = make("button");
  b.addEventListener("click", () => openEdge(key));
  tr.firstElementChild.append(b, make("span", "bad mark"));
  tr.lastElementChild.append(make("span", "lock"), make("span"));
  return tr;
}

function showEdgeTable() {
  const list = graph.edges.filter(e => !graph.pinned || touches(e, graph.pinned)).sort((a, b) => isDenied(b) - isDenied(a));
  $("all-edges").hidden = !graph.pinned;
  keyed($("edges"), list, e => e.key, newEdgeRow, (tr, e) => {
    const td = tr.children, ports = [...new Set(e.flows.map(portText))];
    set(td[0].firstElementChild, edgeName(e));
    set(td[0].lastElementChild, isDenied(e) ? deniedText(e) : hasFailures(e) ? "! failed" : "");
    set(td[1], ports.slice(0, 4).join(", ") + (ports.length > 4 ? ", …" : ""));
    set(td[2], bits(e.byteRate));
    set(td[3], e.connectionRate.toFixed(e.connectionRate < 10 ? 1 : 0) + "/s");
    set(td[4], Object.entries(e.verdicts).map(([verdict, n]) => `${n.toLocaleString()} ${verdict}`).join(", "));
    td[5].className = "way " + sealingClass(e);
    td[5].title = ways[e.sealing];
    set(td[5].lastElementChild, e.sealing);
  });
}

function openEdge(key) {
  graph.openEdge = key;
  showFlows();
  $("edge").showModal();
}

// showRules says why a denied edge is denied, and how to allow it.
function showRules(edge) {
  const denied = edge !== undefined && isDenied(edge), remedies = denied && edge.remedies || [];
  // The way out is the client's to allow.
  const outbound = denied && graph.parties.get(edge.to).kind === "outside", owner = denied ? graph.parties.get(outbound ? edge.from : edge.to) : {};
  const labels = outbound ? owner.egress : owner.rules;
  $("edge-rules").hidden = !denied;
  let text = "ovnd check says what denies these connections.";
  if (labels) text = `The labels of ${owner.name} do not deny these connections now; ovnd check says whether something else does. They are:`;
  if (labels && remedies.length) text = outbound ? `${owner.name} may reach only:` : `${owner.name} allows only:`;
  set($("edge-verdict"), text);
  keyed($("rules"), labels?.split("\n") || [], r => r, r => { const li = make("li"); li.append(make("code", "", r)); return li; }, () => {});
  $("edge-remedy").hidden = remedies.length === 0;
  keyed($("remedies"), new Set(remedies), r => r, r => make("code", "", r), () => {});
  set($("edge-stack"), owner.stack ? `Put the label into the file of stack ${owner.stack} too, or the next deploy removes it.` : "");
}

// showFlows fills the dialog of the chosen edge.
function showFlows() {
  if (!graph.openEdge) return;
  const edge = graph.edges.find(e => e.key === graph.openEdge), flows = edge?.flows || [];
  set($("edge-title"), edge ? edgeName(edge) : "This edge is no longer drawn");
  set($("edge-way"), edge ? `Way: ${edge.sealing}. ${ways[edge.sealing]}` : "");
  showRules(edge);
  set($("more-flows"), edge?.more ? `ovnd flows lists ${edge.more.toLocaleString()} more.` : "");
  $("edge").classList.toggle("folded", flows.some(f => f.From !== graph.parties.get(edge.from).name || f.To !== graph.parties.get(edge.to).name));
  keyed($("flows"), flows, f => JSON.stringify([f.From, f.To, f.Port, f.Proto, verdictText(f)]), () => newRow(["ends", "ends", "", "", "n", "n", "n", "n", "n"]), (tr, f) => {
    const cells = [f.From, f.To, portText(f), verdictText(f), f.Connections.toLocaleString(), byteSize(f.Bytes), bits(f.byteRate), clock(f.First), clock(f.Last)];
    cells.forEach((text, i) => set(tr.children[i], text));
    tr.children[3].classList.toggle("bad", f.Verdict !== "ok" || f.WouldDeny === true);
  });
}

$("edge").addEventListener("close", () => { if (!$("edge").open) graph.openEdge = null; });
$("all-edges").addEventListener("click", () => { pin(null); $("edges-scroll").focus(); });
