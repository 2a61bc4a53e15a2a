package discovery

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A child is a node in a process of its own, so that it can be killed.
type child struct {
	Addr     netip.Addr
	Dir      string
	Keys     []Key    // nil: those of its last run
	Managers []string // nil: no managers are known
	Host     int      // its endpoint on network 0
	Want     int      // the endpoint of another node to watch

	NoPeriodicSave bool // it saves only what must not wait

	kill   func()      // ends the node without notice to other nodes
	events chan string // "remembered" if Want exists before any gossip, then "seen" and "gone" as it appears and disappears
}

const childEnv = "OVND_TEST_DISCOVERY_CHILD"

func TestMain(m *testing.M) {
	if spec := os.Getenv(childEnv); spec != "" {
		if err := childMain(spec); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	lab.Enter()
	lab.Shared()
	if err := loopbackUp(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	waitTogether()
	os.Exit(m.Run())
}

// waitTogether lets more tests run in parallel than there are CPUs, because
// most of them wait for gossip nearly all the time.
func waitTogether() {
	flag.Parse()
	parallel := flag.Lookup("test.parallel")
	if parallel.Value.String() == strconv.Itoa(runtime.GOMAXPROCS(0)) { // not set by the user
		_ = parallel.Value.Set("16")
	}
}

// loopbackUp brings up the loopback device, so that the nodes in this process can
// use its addresses. Those in publicNet and homeAddr belong to it, too.
func loopbackUp() error {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return err
	}
	for _, p := range []string{publicNet.String(), homeAddr.String() + "/32"} {
		addr, err := netlink.ParseAddr(p)
		if err == nil {
			err = netlink.AddrAdd(lo, addr)
		}
		if err != nil {
			return err
		}
	}
	return netlink.LinkSetUp(lo)
}

// childMain runs the node until it is killed.
func childMain(spec string) error {
	go func() { // the input ends if the test has crashed
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}()
	var c child
	if err := json.Unmarshal([]byte(spec), &c); err != nil {
		return err
	}
	store := directory.NewStore()
	d, err := New(Config{AdvertiseAddr: c.Addr, StateDir: c.Dir, Store: store}, new(sessions))
	if err != nil {
		return err
	}
	if c.NoPeriodicSave {
		d.saveGap = time.Hour
	}
	if c.Keys != nil {
		if err := d.SetKeys(c.Keys); err != nil {
			return err
		}
	}
	d.Join(c.Managers)
	if err := d.JoinNetwork(testNet(0)); err != nil {
		return err
	}
	if err := d.AddEndpoint(testNet(0).ID, testEP(0, c.Host)); err != nil {
		return err
	}
	// No gossip can have arrived yet.
	if _, ok := store.Load(testNet(0).ID).Lookup(testEP(0, c.Want).Addr); ok {
		fmt.Println("remembered")
	}
	go func() {
		for seen := false; ; time.Sleep(time.Millisecond) {
			if _, ok := store.Load(testNet(0).ID).Lookup(testEP(0, c.Want).Addr); ok != seen {
				seen = ok
				fmt.Println(map[bool]string{true: "seen", false: "gone"}[seen])
			}
		}
	}()
	return d.Run(context.Background())
}

// start runs the node on host, or in the test's own namespace if host is nil.
func (c *child) start(t *testing.T, host *lab.Host) {
	t.Helper()
	spec, err := json.Marshal(c)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), childEnv+"="+string(spec))
	cmd.Stderr = os.Stderr
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stdout = w
	if _, err := cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if host != nil {
		c.kill = host.Start(cmd).Kill
	} else {
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		c.kill = sync.OnceFunc(func() {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		})
		t.Cleanup(c.kill)
	}
	w.Close()
	events := make(chan string, 100) // larger than the number of events in a test
	c.events = events
	go func() {
		defer r.Close()
		for lines := bufio.NewScanner(r); lines.Scan(); {
			events <- lines.Text()
		}
	}()
}

func (c *child) waitSays(t *testing.T, want string, within time.Duration) {
	t.Helper()
	start := time.Now()
	timeout := time.After(within)
	for {
		select {
		case got := <-c.events:
			if got == want {
				t.Logf("%s: endpoint %d %s after %s", c.Addr, c.Want, want, time.Since(start).Round(time.Millisecond))
				return
			}
		case <-timeout:
			t.Fatalf("%s: endpoint %d was not %s within %s", c.Addr, c.Want, want, within)
		}
	}
}

// waitSaved waits until the node has saved the addresses of count other nodes.
func (c *child) waitSaved(t *testing.T, count int) {
	t.Helper()
	eventually.True(t, "the addresses of the other nodes saved", func() bool {
		var s savedPeers
		return load(filepath.Join(c.Dir, peersFile), &s) == nil && len(s.Nodes) == count
	})
}

func TestKilledNodeDropped(t *testing.T) {
	t.Parallel()
	n := startNodes(t, 1)[0]
	n.join(0)
	n.add(0, 1)
	c := &child{Addr: freshAddr(), Dir: t.TempDir(), Keys: testKeys(1, 2, 3), Managers: []string{n.addr().String()}, Host: 2, Want: 1}
	c.start(t, nil)
	c.waitSays(t, "seen", testTimeout)
	n.waitFor(0, 2)
	c.kill()
	n.waitGone(0, 2)
}

// The addresses to join do not wait for a periodic save: the node may be killed before it.
func TestPeersSavedAtOnce(t *testing.T) {
	t.Parallel()
	n := startNodes(t, 1)[0]
	c := &child{Addr: freshAddr(), Dir: t.TempDir(), Keys: testKeys(1, 2, 3), Managers: []string{n.addr().String()}, Host: 2, NoPeriodicSave: true}
	c.start(t, nil)
	c.waitSaved(t, 1)
}

// A worker is killed and restarted while no manager is running. It has its keys,
// uses remembered endpoints at once, and finds the other worker again.
func TestRestartWithoutManager(t *testing.T) {
	t.Parallel()
	manager, worker, c := threeNodes(t)
	former := worker.find(0, c.Host).NodeID
	manager.stop()
	c.kill()
	c.Keys, c.Managers = nil, nil
	c.start(t, nil)
	c.waitSays(t, "remembered", testTimeout)
	eventually.True(t, "the endpoint announced by its restarted owner", func() bool {
		ep := worker.find(0, c.Host)
		return ep != nil && ep.NodeID != "" && ep.NodeID != former
	})
	worker.waitNodes(2)
}

// As before, but the worker's first run was so short that it ended before the peers
// were saved again.
func TestRestartAfterShortLife(t *testing.T) {
	t.Parallel()
	manager, worker, c := threeNodes(t)
	former := worker.find(0, c.Host).NodeID
	reborn := func() {
		c.start(t, nil)
		eventually.True(t, "the endpoint announced by its restarted owner", func() bool {
			ep := worker.find(0, c.Host)
			if ep == nil || ep.NodeID == "" || ep.NodeID == former {
				return false
			}
			former = ep.NodeID
			return true
		})
	}
	c.kill()
	c.Dir = t.TempDir() // without saved state it knows only the manager
	c.NoPeriodicSave = true
	reborn()
	c.waitSaved(t, 2) // the others can see the node before it has saved their addresses
	c.kill()
	manager.stop()
	c.Keys, c.Managers = nil, nil
	reborn()
}

// As before, but the worker does not know its former name, so it does not announce
// that the old one leaves. The others tell it about a node at its own address,
// which NetworkDB takes for its successor.
func TestRestartTakenForFormer(t *testing.T) {
	t.Parallel()
	_, worker, c := threeNodes(t)
	former := worker.find(0, c.Host).NodeID
	c.kill()
	path := filepath.Join(c.Dir, peersFile)
	var s savedPeers
	if err := load(path, &s); err != nil || s.Name != former {
		t.Fatalf("saved name %q, %v, want %q", s.Name, err, former)
	}
	s.Name = ""
	if err := save(path, s, false); err != nil {
		t.Fatal(err)
	}
	c.start(t, nil)
	eventually.True(t, "the endpoint announced by its restarted owner", func() bool {
		ep := worker.find(0, c.Host)
		return ep != nil && ep.NodeID != "" && ep.NodeID != former && len(worker.Status().Nodes) == 3
	})
}

// threeNodes starts a manager, a worker with endpoint 1 and, in a process of its
// own, a worker with endpoint 2. It returns when the latter has saved its state.
func threeNodes(t *testing.T) (manager, worker *testNode, c *child) {
	t.Helper()
	manager = startNodes(t, 1)[0]
	managers := []string{manager.addr().String() + ":2377"}
	worker = startNode(t, freshAddr(), t.TempDir())
	if err := worker.SetKeys(testKeys(1, 2, 3)); err != nil {
		t.Fatal(err)
	}
	worker.Join(managers)
	worker.join(0)
	worker.add(0, 1)

	dir := t.TempDir()
	c = &child{Addr: freshAddr(), Dir: dir, Keys: testKeys(1, 2, 3), Managers: managers, Host: 2, Want: 1}
	c.start(t, nil)
	c.waitSays(t, "seen", testTimeout)
	eventually.True(t, "the endpoint and its node", func() bool { ep := worker.find(0, 2); return ep != nil && ep.NodeID != "" })
	eventually.True(t, "the endpoint and the nodes remembered", func() bool {
		var s savedPeers
		if load(filepath.Join(dir, peersFile), &s) != nil {
			return false
		}
		return s.Networks[testNet(0).ID][testEP(0, 1).ID].Endpoint != nil && len(s.Nodes) == 2
	})
	for _, file := range []string{keysFile, peersFile} {
		if st, err := os.Stat(filepath.Join(dir, file)); err != nil || st.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v, want mode 0600", file, st, err)
		}
	}
	return manager, worker, c
}

// Two machines lose the IPv6 link between them for some time. Each removes the
// other's endpoint, and they reconnect by themselves.
func TestPartitionHeals(t *testing.T) {
	t.Parallel()
	l := lab.New(t)
	a, b := l.Host("a"), l.Host("b")
	l.Veth(1500, lab.End{Host: a, Name: "eth0", Addrs: []string{"2001:db8::1/64"}},
		lab.End{Host: b, Name: "eth0", Addrs: []string{"2001:db8::2/64"}})
	manager := &child{Addr: netip.MustParseAddr("2001:db8::1"), Dir: t.TempDir(), Keys: testKeys(1, 2, 3), Host: 1, Want: 2}
	worker := &child{
		Addr: netip.MustParseAddr("2001:db8::2"), Dir: t.TempDir(), Keys: testKeys(1, 2, 3), Host: 2, Want: 1,
		Managers: []string{"[2001:db8::1]:2377"},
	}
	manager.start(t, a)
	worker.start(t, b)
	both := func(what string, within time.Duration) {
		t.Helper()
		manager.waitSays(t, what, within)
		worker.waitSays(t, what, within)
	}
	both("seen", testTimeout)
	// Frames go to an unused MAC address. Links and addresses stay.
	a.Neigh("eth0", worker.Addr, net.HardwareAddr{2, 0, 0, 0, 0, 9})
	b.Neigh("eth0", manager.Addr, net.HardwareAddr{2, 0, 0, 0, 0, 9})
	both("gone", testTimeout)
	a.Neigh("eth0", worker.Addr, b.MAC("eth0"))
	b.Neigh("eth0", manager.Addr, a.MAC("eth0"))
	both("seen", testTimeout)
}

// Endpoints that a restarted node still has keep their names and routes in the
// meantime. Others are removed.
func TestRestartKeepsEndpoints(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	_, worker, c := threeNodes(t)
	former := worker.find(0, 2).NodeID
	worker.setDeleteDelay(0, time.Hour) // a busy machine may restart it slowly
	missed := make(chan int)
	done := make(chan struct{})
	go func() { // counts the snapshots without the endpoint
		var count int
		seen := worker.store.Load(testNet(0).ID)
		for {
			select {
			case <-done:
				missed <- count
				return
			case <-time.After(time.Millisecond):
			}
			if now := worker.store.Load(testNet(0).ID); now != seen {
				seen = now
				if _, ok := seen.Lookup(testEP(0, 2).Addr); !ok {
					count++
				}
			}
		}
	}()
	c.kill()
	c.start(t, nil)
	eventually.True(t, "the endpoint announced by its restarted owner", func() bool {
		ep := worker.find(0, 2)
		return ep != nil && ep.NodeID != "" && ep.NodeID != former
	})
	c.kill()
	c.Host = 3
	c.start(t, nil)
	worker.waitFor(0, 3)
	close(done)
	if count := <-missed; count > 0 {
		t.Errorf("%d snapshots lack the endpoint of the restarting node", count)
	}
	worker.setDeleteDelay(0, deleteDelay)
	worker.waitGone(0, 2)
}

// setDeleteDelay changes how long a network keeps the records of nodes that have left,
// including the records that it keeps already.
func (n *testNode) setDeleteDelay(i int, delay time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	nw := n.networks[testNet(i).ID]
	for id, until := range nw.delayedDeletes {
		nw.delayedDeletes[id] = until.Add(delay - nw.deleteDelay)
	}
	nw.deleteDelay = delay
}
