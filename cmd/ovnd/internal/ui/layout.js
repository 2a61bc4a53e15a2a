
// The layered layout of the graph (Sugiyama): clients are left of their servers.

const boxHeight = 28, boxPitch = 38, lanePitch = 9, margin = 20, minGap = 104, maxGap = 190, markWidth = 16, framePadding = 10, frameTitle = 14;
const ruler = Object.assign(make("canvas").getContext("2d"), { font: "600 13px system-ui, sans-serif" });
const boxWidth = name => Math.min(Math.max(Math.ceil(ruler.measureText(name).width) + 22, 64), 190);
const mean = list => list.reduce((a, b) => a + b, 0) / list.length;

// layOut returns the size of the graph, a box for each party by ID, a route for each edge by key, and a frame for each stack.
// A route lists the points at which the edge leaves and enters columns, from its client to its server.
// Boxes keep their height of the previous layout, until a quarter of the edges differs from the last fresh one.
function layOut(parties, edges, room, previous) {
  const kept = edges.filter(e => previous?.basis.has(e.key)).length;
  if (previous && kept < .75 * Math.max(edges.length, previous.basis.size)) previous = null;
  const boxes = new Map(parties.map(p => [p.id, newBox(p, previous?.boxes.get(p.id)?.y)]));
  const links = edges.filter(e => e.from !== e.to).map(e => ({ edge: e, from: boxes.get(e.from), to: boxes.get(e.to) }));
  breakCycles([...boxes.values()], links);
  assignColumns([...boxes.values()]);
  const columns = [];
  for (const slot of [...boxes.values(), ...addLanes(links)]) (columns[slot.column] ||= []).push(slot);
  const used = columns.filter(Boolean);
  let height = placeVertically(used);
  const width = placeHorizontally(used, room), bands = bandsOf(used);
  if (bands.some(band => band.stack)) height = placeBands(bands);
  const frames = bands.filter(band => band.stack).map(frameOf);
  const routes = new Map(links.map(l => [l.edge.key, routeOf(l)]));
  for (const e of edges) if (e.from === e.to) routes.set(e.key, loopOf(boxes.get(e.from)));
  return { width, height, boxes, routes, frames, basis: previous?.basis ?? new Set(routes.keys()) };
}

function newBox(party, anchor) {
  return { party, anchor, y: anchor ?? 0, stack: party.stack ?? "", width: boxWidth(party.name) + (party.rules ? markWidth : 0), pitch: boxPitch, left: [], right: [] };
}

// distancesFrom returns the number of links from the nearest start to each box that can be reached.
function distancesFrom(starts) {
  const distances = new Map(starts.map(b => [b, 0]));
  for (const [b, distance] of distances) for (const s of b.servers) if (!distances.has(s)) distances.set(s, distance + 1);
  return distances;
}

// breakCycles sets the clients and servers of the boxes, and reverses each link that would close a cycle.
// Links near the entries of the graph keep their direction.
function breakCycles(boxes, links) {
  const join = l => { l.from.servers.push(l.to); l.to.clients.push(l.from); };
  const clear = b => Object.assign(b, { clients: [], servers: [] });
  boxes.forEach(clear);
  links.forEach(join);
  const distances = distancesFrom(boxes.filter(b => !b.clients.length)), depth = l => distances.get(l.from) ?? boxes.length;
  const isDeniedLink = l => l.edge.look === "denied";
  boxes.forEach(clear);
  for (const l of [...links].sort((a, b) => isDeniedLink(a) - isDeniedLink(b) || depth(a) - depth(b))) {
    l.reversed = distancesFrom([l.to]).has(l.from);
    if (l.reversed) [l.from, l.to] = [l.to, l.from];
    join(l);
  }
}

// assignColumns puts each box just left of its servers. Then it moves boxes towards their clients if that shortens the links.
function assignColumns(boxes) {
  const placed = new Set();
  const place = b => {
    if (placed.has(b)) return;
    b.servers.forEach(place);
    b.column = Math.min(boxes.length, ...b.servers.map(s => s.column - 1));
    placed.add(b);
  };
  boxes.forEach(place);
  for (const b of [...placed].reverse()) {
    if (b.clients.length >= Math.max(b.servers.length, 1)) b.column = Math.max(...b.clients.map(c => c.column)) + 1;
  }
}

// addLanes reserves a slot in each column that a link passes, and returns these slots. Links that look alike
// share the lanes to their server.
function addLanes(links) {
  const lanes = new Map();
  for (const l of links) {
    l.slots = [l.from];
    for (let column = l.from.column + 1; column < l.to.column; column++) {
      const stack = l.from.stack === l.to.stack ? l.to.stack : "", key = [column, l.to.party.id, l.edge.look, l.reversed, stack].join();
      if (!lanes.has(key)) lanes.set(key, { column, stack, width: 0, pitch: lanePitch, left: [], right: [], y: l.to.y });
      l.slots.push(lanes.get(key));
    }
    l.slots.push(l.to);
    l.slots.slice(1).forEach((slot, i) => { slot.left.push(l.slots[i]); l.slots[i].right.push(slot); });
  }
  return [...lanes.values()];
}

// placeVertically moves each slot to its anchor, or else towards its neighbours (the barycenter heuristic).
// It returns the height.
function placeVertically(columns) {
  const sweep = (list, neighbours) => {
    for (const column of list) {
      for (const s of column) s.y = s.anchor ?? (neighbours(s).length ? mean(neighbours(s).map(n => n.y)) : s.y);
      separate(column);
    }
  };
  columns.forEach(separate);
  for (let i = 0; i < 6; i++) {
    sweep(columns, s => s.left);
    sweep([...columns].reverse(), s => s.right);
  }
  for (let i = 0; i < 4; i++) sweep(columns, s => [...s.left, ...s.right]);
  const slots = columns.flat(), top = slots.reduce((y, s) => Math.min(y, s.y), Infinity) - boxHeight / 2 - margin;
  for (const s of slots) s.y = Math.round(s.y - top);
  return slots.reduce((y, s) => Math.max(y, s.y), 0) + boxHeight / 2 + margin;
}

// bandsOf returns the columns of each stack, and those of all else, from top to bottom.
function bandsOf(columns) {
  const stacks = new Set(columns.flat().map(s => s.stack));
  const bands = [...stacks].map(stack => ({ stack, columns: columns.map(c => c.filter(s => s.stack === stack)).filter(c => c.length) }));
  return bands.sort((a, b) => mean(a.columns.flat().map(s => s.y)) - mean(b.columns.flat().map(s => s.y)));
}

// placeBands gives each band its own rows, so that a stack's frame encloses nothing else. It returns the height.
function placeBands(bands) {
  let height = 0;
  for (const band of bands) {
    const slots = band.columns.flat(), own = s => s.stack === band.stack;
    for (const s of slots) Object.assign(s, { left: s.left.filter(own), right: s.right.filter(own), y: s.anchor ?? s.y / 100 });
    const top = height + (band.stack ? frameTitle : 0);
    height = top + placeVertically(band.columns) - margin / 2;
    for (const s of slots) s.y += top;
  }
  return height + margin / 2;
}

function frameOf({ stack, columns }) {
  const slots = columns.flat(), x = Math.min(...slots.map(s => s.x)) - framePadding, y = Math.min(...slots.map(s => s.y)) - boxHeight / 2 - framePadding - frameTitle;
  return { stack, x, y, width: Math.max(...slots.map(s => s.x + s.width)) + framePadding - x, height: Math.max(...slots.map(s => s.y)) + boxHeight / 2 + framePadding - y };
}

// separate sorts a column, and moves its slots as little as possible until none overlaps (pool adjacent violators).
function separate(column) {
  column.sort((a, b) => a.y - b.y);
  const scale = column.length <= 5 ? 1.8 : 1, pools = [];
  let offset = 0;
  for (const s of column) {
    s.offset = offset + s.pitch * scale / 2;
    offset += s.pitch * scale;
    let pool = { slots: [s], y: s.y - s.offset };
    while (pools.length && pools.at(-1).y > pool.y) {
      const slots = [...pools.pop().slots, ...pool.slots];
      pool = { slots, y: mean(slots.map(x => x.y - x.offset)) };
    }
    pools.push(pool);
  }
  for (const pool of pools) for (const s of pool.slots) s.y = pool.y + s.offset;
}

// placeHorizontally spreads the columns over the room, and returns the width, which may be more.
function placeHorizontally(columns, room) {
  const widths = columns.map(column => Math.max(...column.map(s => s.width)));
  const free = room - 2 * margin - widths.reduce((a, b) => a + b, 0);
  const gap = Math.min(Math.max(Math.floor(free / Math.max(columns.length - 1, 1)), minGap), maxGap);
  let x = margin;
  columns.forEach((column, i) => {
    for (const s of column) { s.x = x; s.width = widths[i]; }
    x += widths[i] + gap;
  });
  return Math.floor(x - gap + margin);
}

// routeOf returns the points of a link. Denied and reversed links meet a box off its middle, to keep their arrowheads apart.
function routeOf(link) {
  const shift = link.reversed ? -8 : link.edge.look === "denied" ? 8 : 0;
  const points = link.slots.flatMap(s => [s.x, s.x + s.width].map(x => ({ x, y: s.y + (s.party ? shift : 0) }))).slice(1, -1);
  return link.reversed ? points.reverse() : points;
}

// loopOf returns the route of a service to itself, around the upper right corner of its box.
function loopOf(box) {
  const x = box.x + box.width;
  return Object.assign([{ x: x - 14, y: box.y - boxHeight / 2 }, { x, y: box.y - 7 }], { loop: true });
}

// pathOf returns the SVG paths of a route's line and arrowhead.
function pathOf(route) {
  const start = route[0], end = route.at(-1), back = route.loop || end.x < start.x ? 8 : -8;
  const head = `M${end.x} ${end.y}l${back} -4.5v9z`;
  if (route.loop) return { head, line: `M${start.x} ${start.y}c0 -14 44 -12 22 7` };
  const curves = route.slice(1).map((p, i) => {
    const x = p === end ? p.x + back : p.x, middle = (route[i].x + x) / 2;
    return `C${middle} ${route[i].y} ${middle} ${p.y} ${x} ${p.y}`;
  });
  return { head, line: `M${start.x} ${start.y}${curves.join("")}` };
}

// labelSpots returns the points of a route between the columns, the best place for a label first.
function labelSpots(route) {
  if (route.loop) return [{ x: route[0].x - 30, y: route[0].y - 9 }];
  return [.5, .62, .38, .72, .28].flatMap(t => route.flatMap((a, i) => {
    if (i % 2) return [];
    const b = route[i + 1], along = 1.5 * t * (1 - t) + t ** 3, across = 3 * t * t - 2 * t ** 3;
    return { x: a.x + (b.x - a.x) * along, y: a.y + (b.y - a.y) * across };
  }));
}
