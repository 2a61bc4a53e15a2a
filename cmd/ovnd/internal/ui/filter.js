
// The search, the hidden parties and the filter by verdict.

const hiddenParties = new Map(); // names by ID
const searched = () => $("search").value.trim().toLowerCase();
const matchesSearch = name => name.toLowerCase().includes(searched());
const hasFailures = edge => Object.keys(edge.verdicts).some(v => v !== "ok" && v !== "denied");
const verdictFilters = { "": () => true, denied: edge => isDenied(edge), failed: hasFailures, ok: edge => "ok" in edge.verdicts };

// passesFilters reports whether an edge is drawn. parties has all of them by ID.
function passesFilters(edge, parties) {
  const ends = [edge.from, edge.to];
  if (ends.some(id => hiddenParties.has(id))) return false;
  return ends.some(id => matchesSearch(parties.get(id).name)) && verdictFilters[$("verdict").value](edge);
}

// showFilters offers to hide the chosen party, and to show each hidden one again.
function showFilters() {
  $("hide").hidden = !graph.pinned;
  set($("hide"), `Hide ${graph.parties.get(graph.pinned)?.name ?? ""}`);
  keyed($("hidden-parties"), hiddenParties, ([id]) => id, ([id]) => {
    const b = make("button");
    b.addEventListener("click", () => { hiddenParties.delete(id); render(); $("search").focus(); });
    return b;
  }, (b, [, name]) => set(b, `Show ${name}`));
}

$("hide").addEventListener("click", () => {
  hiddenParties.set(graph.pinned, graph.parties.get(graph.pinned).name);
  render();
  $("hidden-parties").lastElementChild.focus();
});
for (const id of ["search", "verdict"]) $(id).addEventListener("input", () => now && render());
