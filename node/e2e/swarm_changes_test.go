package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestOpenConnections holds TCP connections open on every way while it takes random steps. After each step a connection
// has to go on, unless it has lost an address, an end or the node's process: then both ends have to learn that without
// sending. New connections have to obey the table in swarm_changes_model_test.go. OVND_SEED chooses other steps.
func TestOpenConnections(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	testOpenConnections(t, 500, "auto")
}

func TestOpenConnectionsWithoutTUN(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	testOpenConnections(t, 100, "never")
}

const (
	// hangPatience is the time after which a connection counts as hanging.
	hangPatience = 30 * time.Second
	// denialPatience is the time for which a forbidden connection is tried.
	denialPatience = 300 * time.Millisecond
)

type changes struct {
	*node
	random           *rand.Rand
	sockets          string // the directory of the holders' sockets
	machine, outside *party
	tasks            []*party // the containers, and then the services
	table            func() []attempt
	patience         time.Duration // for which an allowed connection is tried
	ipv6             bool
	held             map[int]*heldConn
	lastID           int
	survived, ended  map[string]int // connections, by the kind of their way
}

const changeContainers = 3

// A heldConn is an open connection.
type heldConn struct {
	attempt
	locals [2]netip.Addr // of client and server
	marks  int           // that each end has got
}

// A change is what a step has done.
type change struct {
	text      string
	restarted *party // the machine stands for the node's process
	lostIPv6  bool
}

func testOpenConnections(t *testing.T, soakSteps int, tun string) {
	c := newNodeChanges(t, tun)
	deck := []func() change{
		c.connect, c.connect, c.connect, c.connect, c.connect, c.disconnect, c.disconnect, c.disconnect, c.disconnect, c.disconnect,
		c.upgradeNode, c.killNode, c.restartNeighbour, c.switchIPv6,
	}
	steps := len(deck)
	if tier.Soaking() {
		steps = soakSteps
	}
	c.tryWays(true)
	c.play(deck, steps, func(step change) {
		c.checkHeld(step)
		c.tryWays(step.restarted != nil)
	})
	t.Logf("survived a step: %v; were reset: %v", c.survived, c.ended)
	checkStatus(t, c.node)
}

func chosenSeed() uint64 {
	seed, _ := strconv.ParseUint(os.Getenv("OVND_SEED"), 10, 64)
	return seed
}

// chosenNumber returns the positive number in an environment variable, or usual if that is not set.
func chosenNumber(t *testing.T, variable string, usual int) int {
	text := cmp.Or(os.Getenv(variable), strconv.Itoa(usual))
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 {
		t.Fatalf("%s is %q, want a positive number", variable, text)
	}
	return n
}

// play takes steps from a deck, which it shuffles each time that it has been through, and checks after each.
func (c *changes) play(deck []func() change, steps int, check func(change)) {
	for i := range steps {
		if i%len(deck) == 0 {
			c.random.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
		}
		step := deck[i%len(deck)]()
		c.t.Logf("step %d, %d connections: %s", i+1, len(c.held), step.text)
		check(step)
	}
}

func newChanges(n *node, seed uint64) *changes {
	c := &changes{
		node: n, random: rand.New(rand.NewPCG(seed, 0)), sockets: filepath.Join(filepath.Dir(n.stateDir), "holders"), ipv6: true,
		held: make(map[int]*heldConn), survived: make(map[string]int), ended: make(map[string]int),
	}
	if err := os.Mkdir(c.sockets, 0o700); err != nil {
		n.t.Fatal(err)
	}
	return c
}

func newNodeChanges(t *testing.T, tun string) *changes {
	n, outside := nodeWithOutside(t)
	c := newChanges(n, chosenSeed())
	c.table, c.patience = c.ways, hangPatience
	n.upInBackground(ovndPath, "--tun", tun).tolerateAbsence()
	c.machine, c.outside = c.startOnHost(n, "machine"), c.startOnHost(outside.node, "outside")
	l, image := newLayer(t), filepath.Join(t.TempDir(), "holder.tar")
	l.libraries(testProgram(t))
	l.text("holder", "", 0o755)
	l.save(image, runtime.GOARCH, map[string]v1.Config{"holder:latest": {
		Entrypoint: []string{"/holder", "hold"}, Env: []string{agentEnv + "=1"}, StopSignal: "SIGKILL",
	}})
	n.must("image", "load", "-i", image)
	for name, nw := range heldNetworks {
		n.must(strings.Fields(fmt.Sprint("network create --subnet ", nw.subnet4, " ", nw.options, " ", name))...)
	}
	// Published ports reach a container with NET_ADMIN by packets, and the others by the kernel.
	c.startTask("c1", "second", "container run -d")
	c.startTask("c2", "overlay", "container run -d")
	c.startTask("c3", "second", "container run -d --cap-add NET_ADMIN")
	for _, name := range []string{"direct", "proxy"} {
		p := c.startTask(name, "overlay", "service create -d --restart-delay "+brief+" --label ovnd.vip="+name)
		for vip := range strings.FieldsSeq(n.must("service", "inspect", "-f", "{{range .Endpoint.VirtualIPs}}{{.Addr}} {{end}}", name)) {
			if a := netip.MustParsePrefix(vip).Addr(); networkOf(a) == "overlay" {
				p.vip = a.String()
			}
		}
	}
	c.refresh()
	return c
}

func (c *changes) startOnHost(n *node, name string) *party {
	cmd := exec.Command(testProgram(c.t), "hold", filepath.Join(c.sockets, name), name)
	cmd.Env = append(os.Environ(), agentEnv+"=1")
	n.host.Start(cmd)
	return c.awaitHolder(&party{name: name})
}

func (c *changes) startTask(name, network, command string) *party {
	p := &party{name: name, published: 8000 + len(c.tasks), networks: map[string]int{network: 0}, exit: network}
	c.must(append(strings.Fields(command), "--name", name, "--network", network, "-p", fmt.Sprint(p.published, ":", holderPort),
		"--mount", "type=bind,readonly,target=/holder,source="+testProgram(c.t), "--mount", "type=bind,target=/sockets,source="+c.sockets,
		"holder", "/sockets/"+name, name)...)
	c.tasks = append(c.tasks, p)
	return c.awaitHolder(p)
}

// awaitHolder connects to the next run of a party's holder.
func (c *changes) awaitHolder(p *party) *party {
	eventually.NoError(c.t, p.name+" runs", func() (err error) {
		if p.calls != nil {
			p.calls.Close()
		}
		var state HolderState
		if p.calls, err = rpc.Dial("unix", filepath.Join(c.sockets, p.name)); err == nil {
			err = p.calls.Call("Holder.State", true, &state)
		}
		if err == nil && state.Started == p.state.Started {
			err = errors.New("the last run answers")
		}
		return err
	})
	return p
}

func (c *changes) parties() []*party { return append([]*party{c.machine, c.outside}, c.tasks...) }

func (c *changes) call(p *party, method string, args, result any) {
	c.t.Helper()
	if err := p.calls.Call("Holder."+method, args, result); err != nil {
		c.t.Fatalf("%s of %s: %v", method, p.name, err)
	}
}

func (c *changes) refresh() {
	for _, p := range c.parties() {
		p.state = HolderState{}
		c.call(p, "State", true, &p.state)
	}
}

// pick returns a container and a network that it is on, or is not on. ok is false if there is no such pair.
func (c *changes) pick(on bool) (p *party, network string, ok bool) {
	names := slices.Sorted(maps.Keys(heldNetworks))
	for _, i := range c.random.Perm(changeContainers * len(names)) {
		if p, network = c.tasks[i/len(names)], names[i%len(names)]; p.isOn(network) == on {
			return p, network, true
		}
	}
	return nil, "", false
}

func (c *changes) do(command string) change {
	c.must(strings.Fields(command)...)
	return change{text: command}
}

func (c *changes) connect() change {
	p, network, ok := c.pick(false)
	if !ok {
		return c.disconnect()
	}
	priority := max(0, c.random.IntN(6)-3)
	p.connect(network, priority)
	return c.do(fmt.Sprint("network connect --gw-priority ", priority, " ", network, " ", p.name))
}

func (c *changes) disconnect() change {
	p, network, ok := c.pick(true)
	if !ok || len(p.networks) < 3 && c.random.IntN(3) > 0 { // most containers shall have several networks
		return c.connect()
	}
	p.disconnect(network)
	return c.do("network disconnect " + network + " " + p.name)
}

func (c *changes) switchIPv6() change {
	c.ipv6 = !c.ipv6
	step := c.do(map[bool]string{true: "up --ipv6", false: "up --no-ipv6"}[c.ipv6])
	step.lostIPv6 = !c.ipv6
	return step
}

func (c *changes) upgradeNode() change {
	c.upgrade()
	return change{text: "upgrade", restarted: c.machine}
}

func (c *changes) killNode() change {
	c.crashAndStart(ovndPath)
	return change{text: "kill the node", restarted: c.machine}
}

// crashAndStart kills a node that runs in the background, and starts a program in its place.
func (n *node) crashAndStart(program string) {
	pid := n.status().PID
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		n.t.Fatal(err)
	}
	eventually.NoError(n.t, "the node has ended", func() error {
		if threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid)); len(threads) > 1 {
			return errors.New("it runs")
		}
		return nil
	})
	n.byOwner(program, "up")
}

func (c *changes) restartNeighbour() change {
	p := c.tasks[c.random.IntN(len(c.tasks))]
	if len(p.networks) == 0 {
		return c.connect()
	}
	if p.vip == "" {
		c.must("container", "restart", p.name)
	} else {
		_ = p.calls.Call("Holder.Crash", true, nil) // it does not answer
	}
	c.awaitHolder(p).chooseExit()
	return change{text: "restart " + p.name, restarted: p}
}

// mustEnd reports whether a connection cannot have survived a step.
func (h *heldConn) mustEnd(step change, machine *party) bool {
	if step.restarted == machine {
		return h.endsWithNode()
	}
	if h.kind == "gateway" { // that of another network is outside, until the client's new subnet hides it
		if name := networkOf(netip.MustParseAddrPort(h.to).Addr()); h.client.isOn(name) && networkOf(h.locals[0]) != name {
			return true
		}
	}
	for i, p := range []*party{h.client, h.server} {
		_, hasAddr := p.state.Devices[h.locals[i]]
		lostRoute := step.lostIPv6 && p.networks != nil && h.locals[i].Is6() && (h.client.name == "outside" || h.server.name == "outside")
		if p == step.restarted || !hasAddr || lostRoute {
			return true
		}
	}
	return false
}

// checkHeld waits for the end of the connections that cannot survive a step, and sends a mark each way on the others.
func (c *changes) checkHeld(step change) {
	before := make(map[*party]map[netip.Addr]int)
	for _, p := range c.tasks {
		before[p] = p.state.Devices
	}
	c.refresh()
	for p, devices := range before {
		if step.restarted == c.machine && !maps.Equal(devices, p.state.Devices) {
			c.t.Fatalf("%s has lost devices, and their routes: it had %v, and has %v", p.name, devices, p.state.Devices)
		}
	}
	ending := maps.Clone(c.held)
	maps.DeleteFunc(ending, func(_ int, h *heldConn) bool { return !h.mustEnd(step, c.machine) })
	maps.DeleteFunc(c.held, func(id int, _ *heldConn) bool { return ending[id] != nil })
	first := c.random.IntN(2) // an idle connection must work from either end
	for _, sender := range []int{first, 1 - first} {
		senders := make(map[*party][]int)
		for id, h := range c.held {
			p := []*party{h.client, h.server}[sender]
			senders[p] = append(senders[p], id)
		}
		for p, ids := range senders {
			c.call(p, "Mark", ids, nil)
		}
		c.awaitEnds("goes on", c.held, func(h *heldConn, side int, end HeldEnd) bool { return side == sender || end.Marks > h.marks })
	}
	c.awaitEnds("has ended", ending, func(_ *heldConn, _ int, end HeldEnd) bool { return end.Ended != "" || !end.Local.IsValid() })
	for _, h := range c.held {
		h.marks++
		c.survived[h.kind]++
	}
	for _, h := range ending {
		c.ended[h.kind]++
	}
}

// awaitEnds waits until a condition holds for both ends of connections.
func (c *changes) awaitEnds(what string, conns map[int]*heldConn, holds func(h *heldConn, side int, end HeldEnd) bool) {
	c.t.Helper()
	eventually.Within(hangPatience).NoError(c.t, "each connection "+what, func() (err error) {
		c.refresh()
		for id, h := range conns {
			for side, p := range []*party{h.client, h.server} {
				if end := p.state.Ends[id]; !holds(h, side, end) {
					err = errors.Join(err, fmt.Errorf("%v, not at %s: client %+v, server %+v", h.attempt, p.name, h.client.state.Ends[id], h.server.state.Ends[id]))
				}
			}
		}
		return err
	})
}

// tryWays tries each row of the table on a new connection. It keeps one connection for each allowed way, of which some
// are busy. After a restart an allowed way may take some attempts.
func (c *changes) tryWays(restarted bool) {
	kept := make(map[attempt]bool)
	for _, h := range c.held {
		kept[h.attempt] = true
	}
	ways, ids, err := c.dialWays(restarted)
	if err != nil {
		c.t.Fatal(err)
	}
	c.refresh()
	for i, w := range ways {
		if w.allowed && !kept[w] {
			c.held[ids[i]] = &heldConn{attempt: w, locals: [2]netip.Addr{w.client.state.Ends[ids[i]].Local, w.server.state.Ends[ids[i]].Local}}
		}
	}
	keep := make(map[int]bool)
	for id := range c.held {
		keep[id] = true
	}
	for _, p := range c.parties() {
		c.call(p, "Keep", keep, nil)
	}
}

// dialWays tries all rows of the table at once, and returns them with the IDs of their connections.
func (c *changes) dialWays(repeat bool) (ways []attempt, ids []int, err error) {
	ways = c.table()
	ids, errs := make([]int, len(ways)), make([]error, len(ways))
	var all sync.WaitGroup
	for i, w := range ways {
		c.lastID++
		ids[i] = c.lastID
		// Connections join the budget for memory after 8 KiB, and leave the event loop after 64 KiB.
		dial := HolderDial{ID: ids[i], To: w.to, Busy: c.random.IntN(5) == 0, Bytes: []int{0, 20 << 10, 100 << 10}[c.lastID%3], Patience: c.patience}
		all.Go(func() {
			for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
				errs[i] = w.try(dial)
				if _, failed := errors.AsType[rpc.ServerError](errs[i]); !failed || !repeat || time.Since(began) > hangPatience {
					return
				}
			}
		})
	}
	all.Wait()
	return ways, ids, errors.Join(errs...)
}

func (w attempt) try(dial HolderDial) error {
	if !w.allowed {
		dial.Patience = denialPatience
	}
	var server string
	switch err := w.client.calls.Call("Holder.Dial", dial, &server); {
	case err == nil && (!w.allowed || server != w.server.name):
		return fmt.Errorf("%v reaches %s, which is forbidden", w, server)
	case err != nil && w.allowed:
		return fmt.Errorf("%v: %w", w, err)
	}
	return nil
}
