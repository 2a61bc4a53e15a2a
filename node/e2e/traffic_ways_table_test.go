package e2e

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
)

// The table of ways and promises. TestWays checks each cell, and docs/reference/udp.md describes it.

// The columns.
const (
	readyBeforeTraffic = iota
	drainsWithoutLoss
	outlivesOutage
	outlivesUpgrade
	serverSpeaksFirst
	keepsSourceAddr
	keepsSourcePort
	passesMarks
	passesAllSizes
	passesBursts
	survivesFullTables
	countsDrops
	cutsWithReset
	promiseCount
)

var promiseNames = [promiseCount]string{"ready", "drain", "outage", "upgrade", "first", "address", "port", "marks", "sizes", "bursts", "full", "drops", "cut"}

// The deviations from a promise that a limit can excuse.
var (
	errLost      = errors.New("traffic was lost")
	errOtherTask = errors.New("another task answers")
	errOtherAddr = errors.New("the source address differs")
	errOtherPort = errors.New("the source port differs")
	errUnmarked  = errors.New("the marks differ")
	errUncounted = errors.New("drops are not counted")
)

// A verdict is the content of a cell. All verdicts but yes and na are limits.
type verdict struct {
	sentence string  // of docs/reference/udp.md, which states the limit
	excuses  []error // any other failure of the check still fails the test
}

func limit(sentence string, excuses ...error) *verdict { return &verdict{sentence, excuses} }

var (
	yes = &verdict{} // the promise holds
	na  = &verdict{} // not applicable: the way has no tasks to choose from, no table, or no node; TCP resends what is lost; or nothing is cut

	stops  = limit("In host mode the old task has to stop before the new one starts, so an update loses traffic.", errLost)
	moves  = limit("If gossip loses a task's node, its UDP flows move to another task.", errOtherTask, errOtherPort)
	resets = limit("`upgrade` ends the TCP connections that a node proxies.", errLost)
	rebind = limit("Flows to the outside and to programs without TUN get a new source port.", errOtherPort)
	forget = limit("Flows of forwards and sidecars start again, and may reach another task.", errOtherTask, errOtherPort)
	noCall = limit("On the other ways a server can send only to clients that have a flow.", errLost, errOtherPort)
	snat   = limit("On the other ways the server sees an address and a port that the node has chosen.", errOtherAddr, errOtherPort)
	perDst = limit("Each destination outside gets another source port from the gateway.", errOtherPort)
	pauses = limit("A flow whose sidecar returns with another address loses its datagrams for 5 s.", errOtherTask, errOtherPort, errLost)
	asOne  = limit("If a node's data port overflows, the kernel counts a run of joined datagrams as one.", errUncounted)
	noMark = limit("Proxied TCP connections do not pass the marks.", errUnmarked)
)

// promises has a verdict for each column.
type promises [promiseCount]*verdict

// A wayRoute says how a client of a [waySwarm] takes a way.
type wayRoute struct {
	from, to   string
	secondPort uint16 // another port of the same server, if there is one
	tasks      int    // that answer after the update; 0: two
	bottleneck string // the node that the column "drops" suspends; empty: front
	viaFront   bool   // front carries the connections, and runs neither the client nor the server
	viaGVisor  bool   // a TCP connection passes gVisor's TCP, which has no urgent data
}

type wayRow struct {
	name     string // as in docs/reference/udp.md
	route    wayRoute
	tcp, udp promises
}

// The columns are: ready, drain, outage, upgrade, first, address, port, marks, sizes, bursts, full, drops, cut.
var wayTable = []wayRow{
	{
		"the kernel's DNAT",
		wayRoute{from: "outside", to: "kernel:7100", secondPort: 7101, tasks: 1},
		promises{na, na, yes, na, yes, yes, yes, yes, yes, yes, yes, na, na},
		promises{na, na, yes, na, yes, yes, yes, yes, yes, yes, yes, na, na},
	},
	{
		"a task's address",
		wayRoute{from: "sandbox", to: "tasks.far-PROTO.plain:7100", tasks: 1},
		promises{na, na, yes, yes, yes, yes, yes, yes, yes, yes, na, na, na},
		promises{na, na, yes, yes, yes, yes, yes, yes, yes, yes, na, yes, na},
	},
	{
		"a VIP on one node",
		wayRoute{from: "sandbox", to: "near-PROTO.plain:7100"},
		promises{yes, yes, yes, yes, yes, yes, yes, yes, yes, yes, yes, na, na},
		promises{yes, yes, yes, yes, noCall, yes, yes, yes, yes, yes, yes, yes, na},
	},
	{
		"a VIP on two nodes",
		wayRoute{from: "sandbox", to: "far-PROTO.plain:7100"},
		promises{yes, yes, yes, yes, yes, yes, yes, yes, yes, yes, yes, na, na},
		promises{yes, yes, moves, yes, noCall, yes, yes, yes, yes, yes, yes, yes, na},
	},
	{
		"an encrypted VIP",
		wayRoute{from: "sandbox", to: "far-PROTO.sealed:7100"},
		promises{yes, yes, yes, yes, yes, yes, yes, yes, yes, yes, yes, na, na},
		promises{yes, yes, moves, yes, noCall, yes, yes, yes, yes, yes, yes, yes, na},
	},
	{
		"a proxied VIP",
		wayRoute{from: "sandbox", to: "proxied-PROTO.plain:7100", viaGVisor: true},
		promises{yes, yes, yes, resets, yes, snat, snat, noMark, yes, yes, yes, na, yes},
		promises{yes, yes, moves, yes, noCall, snat, snat, yes, yes, yes, yes, yes, na},
	},
	{
		"the mesh with a local task",
		wayRoute{from: "outside", to: "front:8100"},
		promises{yes, yes, yes, resets, yes, yes, yes, noMark, yes, yes, yes, na, yes},
		promises{yes, yes, yes, yes, noCall, yes, yes, yes, yes, yes, yes, yes, na},
	},
	{
		"the mesh without a local task",
		wayRoute{from: "outside", to: "front:8101", viaFront: true, viaGVisor: true},
		promises{yes, yes, yes, resets, yes, yes, yes, noMark, yes, yes, yes, na, yes},
		promises{yes, yes, moves, yes, noCall, yes, yes, yes, yes, yes, yes, yes, na},
	},
	{
		"the mesh with `ovnd.balance=local`",
		wayRoute{from: "outside", to: "front:8103"},
		promises{yes, yes, yes, resets, yes, yes, yes, noMark, yes, yes, yes, na, yes},
		promises{yes, yes, yes, yes, noCall, yes, yes, yes, yes, yes, yes, yes, na},
	},
	{
		"the mesh with `ovnd.client-address=node`",
		wayRoute{from: "outside", to: "front:8106", viaFront: true, viaGVisor: true},
		promises{yes, yes, yes, resets, yes, snat, snat, noMark, yes, yes, yes, na, yes},
		promises{yes, yes, moves, yes, noCall, snat, snat, yes, yes, yes, yes, yes, na},
	},
	{
		"host mode",
		wayRoute{from: "outside", to: "front:8200", secondPort: 8201, tasks: 1},
		promises{stops, stops, yes, resets, yes, yes, yes, noMark, yes, yes, yes, na, yes},
		promises{stops, stops, yes, yes, yes, yes, yes, yes, yes, yes, yes, yes, na},
	},
	{
		"a VIP without TUN",
		wayRoute{from: "sandbox", to: "bare-PROTO.plain:7100", bottleneck: "bare", viaGVisor: true},
		promises{yes, yes, yes, resets, yes, snat, snat, noMark, yes, yes, yes, na, yes},
		promises{yes, yes, moves, rebind, noCall, snat, snat, yes, yes, yes, yes, asOne, na},
	},
	{
		"the mesh without TUN",
		wayRoute{from: "outside", to: "bare:8104", bottleneck: "bare"},
		promises{yes, yes, yes, resets, yes, snat, snat, noMark, yes, yes, yes, na, yes},
		promises{yes, yes, yes, rebind, noCall, snat, snat, yes, yes, yes, yes, yes, na},
	},
	{
		"a sidecar",
		wayRoute{from: "sandbox", to: "sidecar-PROTO.plain:7100", viaGVisor: true},
		promises{yes, yes, yes, resets, yes, snat, snat, noMark, yes, yes, yes, na, yes},
		promises{yes, yes, moves, pauses, noCall, snat, snat, yes, yes, yes, yes, yes, na},
	},
	{
		"a node's forward",
		wayRoute{from: "front", to: "127.0.0.1:6100", viaFront: true, viaGVisor: true},
		promises{yes, yes, yes, resets, yes, snat, snat, noMark, yes, yes, yes, na, yes},
		promises{yes, yes, moves, forget, noCall, snat, snat, yes, yes, yes, yes, yes, na},
	},
	{
		"a guest's forward",
		wayRoute{from: "laptop", to: "127.0.0.1:6100", bottleneck: "laptop", viaFront: true, viaGVisor: true},
		promises{yes, yes, yes, resets, yes, snat, snat, noMark, yes, yes, yes, na, yes},
		promises{yes, yes, moves, forget, noCall, snat, snat, yes, yes, yes, yes, yes, na},
	},
	{
		"the gateway",
		wayRoute{from: "sandbox", to: "outside:7100", secondPort: 7101, tasks: 1, viaGVisor: true},
		promises{na, na, yes, resets, yes, snat, perDst, noMark, yes, yes, yes, na, yes},
		promises{na, na, yes, rebind, noCall, snat, perDst, yes, yes, yes, yes, yes, na},
	},
}

// TestWaysAreDocumented checks that the table and the manual have the same ways, that each cell has a verdict,
// and that the manual states each limit.
func TestWaysAreDocumented(t *testing.T) {
	text, err := os.ReadFile("../../docs/reference/udp.md")
	if err != nil {
		t.Fatal(err)
	}
	page := string(text)
	var tested []string
	for _, row := range wayTable {
		tested = append(tested, row.name)
		for i, v := range slices.Concat(row.tcp[:], row.udp[:]) {
			if v == nil {
				t.Errorf("%s has no verdict for %q", row.name, promiseNames[i%promiseCount])
			} else if !strings.Contains(page, v.sentence) {
				t.Errorf("docs/reference/udp.md lacks a limit of %s: %s", row.name, v.sentence)
			}
		}
	}
	tested = tested[1:] // without the reference
	if listed := listedWays(page); !slices.Equal(slices.Sorted(slices.Values(listed)), slices.Sorted(slices.Values(tested))) {
		t.Errorf("docs/reference/udp.md has the ways %q, and the table has %q", listed, tested)
	}
}

// listedWays returns the ways in the second column of the page's first table.
func listedWays(page string) (ways []string) {
	_, table, _ := strings.Cut(page, "|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	for row := range strings.Lines(table) {
		ways = append(ways, strings.Split(strings.TrimSpace(strings.Split(row, "|")[2]), ", ")...)
	}
	return ways
}
