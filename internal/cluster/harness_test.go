package cluster

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// SwarmKit supports only one node per process. So each node of a test is a copy of the
// test binary with childEnv set. It reads requests from stdin and writes answers to
// stdout, as one JSON object per line.

const childEnv = "OVND_CLUSTER_CHILD"

func TestMain(m *testing.M) {
	if conf := os.Getenv(childEnv); conf != "" {
		os.Exit(childMain(conf))
	}
	lab.Shared()
	// Tests with nodes mostly wait for raft's ticks and for heartbeats.
	if err := flag.Set("test.parallel", "8"); err != nil { // -parallel has priority
		panic(err)
	}
	os.Exit(m.Run())
}

// A message is an answer (ID > 0) or an event of a child.
type message struct {
	ID    int
	Event string // ready, exit, assigned, removed, configured, keys, left, task, overlap, credentials, nodes, services, watched
	Err   string
	Data  json.RawMessage
}

type childHooks struct{ send func(event string, data any) }

func (h childHooks) Keys(k []Key)                          { h.send("keys", k) }
func (h childHooks) NodeConfigured(s NodeState)            { h.send("configured", s) }
func (h childHooks) AttachmentAssigned(a model.Attachment) { h.send("assigned", a) }
func (h childHooks) AttachmentRemoved(id string)           { h.send("removed", id) }
func (h childHooks) Left()                                 { h.send("left", nil) }

func (h childHooks) ServicesChanged(s []ServiceNames)           { h.send("services", s) }
func (h childHooks) NodesRemoved(nodes map[string]time.Time)    { h.send("nodes", nodes) }
func (h childHooks) CredentialsChanged(cred crypto.Credentials) { h.send("credentials", testify(cred)) }

func (childHooks) TasksEnded([]string)          {}
func (childHooks) DockerNodeRemoved(netip.Addr) {}
func (childHooks) Reached() []netip.Addr        { return nil }
func (childHooks) IsRevoked(string) bool        { return false }

func childMain(conf string) int {
	var cfg Config
	if err := json.Unmarshal([]byte(conf), &cfg); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 2
	}
	if err := errors.Join(mountSmallDisk(cfg.StateDir), mountHosts()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 2
	}
	var mu sync.Mutex
	enc := json.NewEncoder(os.Stdout)
	write := func(id int, event string, err error, data any) {
		m := message{ID: id, Event: event}
		if err != nil {
			m.Err = err.Error()
		}
		m.Data, _ = json.Marshal(data)
		mu.Lock()
		defer mu.Unlock()
		_ = enc.Encode(m)
	}
	hooks := childHooks{func(event string, data any) { write(0, event, nil, data) }}
	cfg.Log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	ctx, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer cancel()
	start := time.Now()
	c, err := New(cfg, fakeHost{checkPorts()}, hooks, newFakeRunner(tasksDir(cfg), hooks.send), fakeHost{}, nil)
	if err != nil {
		write(0, "exit", err, nil)
		return 1
	}
	if maps.Equal(cfg.Labels, asDocker) {
		return dockerMain(ctx, c, write)
	}
	go func() {
		select {
		case <-c.Ready():
			write(0, "ready", nil, time.Since(start))
		case <-ctx.Done():
		}
	}()
	go serveChild(ctx, c, write)
	go func() {
		for m := range c.WatchEvents(ctx) {
			write(0, "watched", nil, fmt.Sprintf("%s %s %s", m.Type, m.Action, m.Actor.Attributes["name"]))
		}
	}()
	err = c.Run(ctx)
	for end := time.Now().Add(10 * time.Second); runtime.NumGoroutine() > mayStay && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond) // wait for asynchronous ends
	}
	write(0, "exit", err, runtime.NumGoroutine())
	return 0
}

// mayStay is the number of goroutines that may be left after a node has ended: those of
// the child, and some of SwarmKit.
const mayStay = 25

// A child is a node under test.
type child struct {
	t     *testing.T
	name  string
	cfg   Config
	env   []string
	cmd   *exec.Cmd
	stdin io.WriteCloser

	mu      sync.Mutex
	nextID  int
	msgs    []message
	changed chan struct{}
	gone    chan struct{} // closed when the process has ended
}

// lastPort is the last result of testPort.
var lastPort atomic.Uint32

// Copies of the tests that run at once, as in "make stress", begin at different ports.
func init() { lastPort.Store(uint32(21000 + os.Getpid()%101*100)) }

// testPort returns a TCP port that is free on all of 127.0.0.0/8. It stays free because
// it is below the range from which the kernel assigns ports.
func testPort(t *testing.T) uint16 {
	t.Helper()
	for range 1000 {
		port := uint16(lastPort.Add(1))
		if l, err := net.ListenTCP("tcp4", &net.TCPAddr{Port: int(port)}); err == nil {
			l.Close()
			return port
		}
	}
	t.Fatal("no free port")
	return 0
}

// testConfig returns the configuration of a node at ip with a new state directory.
func testConfig(t *testing.T, ip string, port uint16) Config {
	t.Helper()
	dir := t.TempDir()
	addr := netip.AddrPortFrom(netip.MustParseAddr(ip), port)
	return Config{
		StateDir:      filepath.Join(dir, "state"),
		ControlSocket: filepath.Join(dir, "run", "swarm.sock"),
		Hostname:      "node-" + ip[strings.LastIndexByte(ip, '.')+1:],
		EngineVersion: "test",
		ListenAddr:    addr,
		AdvertiseAddr: addr,
	}
}

// startChild starts a node and kills it at the end of the test.
func startChild(t *testing.T, cfg Config) *child {
	t.Helper()
	return startChildWith(t, cfg, killedWithTest())
}

func killedWithTest() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }

// startChildWith starts a node with process attributes and environment variables.
func startChildWith(t *testing.T, cfg Config, attr *syscall.SysProcAttr, env ...string) *child {
	t.Helper()
	conf, err := json.Marshal(cfg)
	if err != nil {
		t.Fatal(err)
	}
	c := &child{t: t, name: cfg.Hostname, cfg: cfg, env: env, changed: make(chan struct{}), gone: make(chan struct{})}
	c.cmd = exec.Command("/proc/self/exe", "-test.run=^$")
	c.cmd.Env = slices.Concat(os.Environ(), env, []string{childEnv + "=" + string(conf)})
	c.cmd.Stderr = &testLog{t: t, prefix: cfg.Hostname}
	c.cmd.SysProcAttr = attr
	if c.stdin, err = c.cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	stdout, err := c.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go c.read(stdout)
	t.Cleanup(c.kill)
	return c
}

func (c *child) read(stdout io.Reader) {
	dec := json.NewDecoder(bufio.NewReader(stdout))
	for {
		var m message
		if err := dec.Decode(&m); err != nil {
			break
		}
		c.mu.Lock()
		c.msgs = append(c.msgs, m)
		close(c.changed)
		c.changed = make(chan struct{})
		c.mu.Unlock()
	}
	_ = c.cmd.Wait()
	close(c.gone)
}

// patience is the timeout for events that take at most seconds on an idle machine.
const patience = 90 * time.Second

// await waits for a message for which match returns true.
func (c *child) await(what string, match func(message) bool) message {
	c.t.Helper()
	m, ok := c.tryAwait(match)
	if !ok {
		c.t.Fatalf("%s: no %s within %v", c.name, what, patience)
	}
	return m
}

func (c *child) tryAwait(match func(message) bool) (message, bool) {
	deadline := time.After(patience)
	seen := 0
	for {
		c.mu.Lock()
		msgs, changed := c.msgs[seen:], c.changed
		seen = len(c.msgs)
		c.mu.Unlock()
		for _, m := range msgs {
			if match(m) {
				return m, true
			}
		}
		select {
		case <-changed:
		case <-deadline:
			return message{}, false
		case <-c.gone:
			c.mu.Lock()
			ended := seen == len(c.msgs)
			c.mu.Unlock()
			if ended {
				return message{}, false
			}
		}
	}
}

func (c *child) event(name string) message {
	c.t.Helper()
	return c.await(name, func(m message) bool { return m.ID == 0 && m.Event == name })
}

// awaitWatched waits for an event of the swarm, in the form "type action name".
func (c *child) awaitWatched(event string) {
	c.t.Helper()
	c.await("event "+event, func(m message) bool { return m.Event == "watched" && string(m.Data) == `"`+event+`"` })
}

// watching waits until the node receives the swarm's events. It creates secrets until
// one is reported.
func (c *child) watching() {
	c.t.Helper()
	made := 0
	eventually.True(c.t, "the events are watched", func() bool {
		c.must(request{Op: "secret", Target: fmt.Sprintf("probe-%d", made), Data: "x"}, nil)
		made++
		c.mu.Lock()
		defer c.mu.Unlock()
		return slices.ContainsFunc(c.msgs, func(m message) bool { return m.Event == "watched" })
	})
}

// ready waits until the node is ready, and fails if it ends instead.
func (c *child) ready() *child {
	c.t.Helper()
	m := c.await("ready", func(m message) bool { return m.Event == "ready" || m.Event == "exit" })
	if m.Event == "exit" {
		c.t.Fatalf("%s ended: %s", c.name, m.Err)
	}
	var took time.Duration
	_ = json.Unmarshal(m.Data, &took)
	c.t.Logf("%s ready after %v", c.name, took)
	return c
}

// call sends a request and returns its answer and error text.
func (c *child) call(req request, out any) string {
	c.t.Helper()
	c.mu.Lock()
	c.nextID++
	req.ID = c.nextID
	err := json.NewEncoder(c.stdin).Encode(req)
	c.mu.Unlock()
	if err != nil {
		c.t.Errorf("%s: %v", c.name, err)
		return err.Error()
	}
	m := c.await("answer to "+req.Op, func(m message) bool { return m.ID == req.ID })
	if m.Err == "" && out != nil {
		if err := json.Unmarshal(m.Data, out); err != nil {
			c.t.Fatalf("%s: %s: %v", c.name, req.Op, err)
		}
	}
	return m.Err
}

// must is call, but fails the test on an error.
func (c *child) must(req request, out any) {
	c.t.Helper()
	if err := c.call(req, out); err != "" {
		c.t.Fatalf("%s: %s: %s", c.name, req.Op, err)
	}
}

// kill ends the node like kill -9.
func (c *child) kill() {
	_ = c.cmd.Process.Kill()
	<-c.gone
}

// stop ends the node like `ovnd down`. It returns the error of Run and the number of
// remaining goroutines.
func (c *child) stop() (string, int) {
	c.t.Helper()
	_ = c.cmd.Process.Signal(syscall.SIGTERM)
	m := c.await("end", func(m message) bool { return m.Event == "exit" })
	<-c.gone
	var goroutines int
	_ = json.Unmarshal(m.Data, &goroutines)
	return m.Err, goroutines
}

// exited waits for a node that cannot start, and returns the error.
func (c *child) exited() string {
	c.t.Helper()
	m := c.await("end", func(m message) bool { return m.Event == "exit" })
	<-c.gone
	return m.Err
}

// restarted starts the node again with its state.
func (c *child) restarted() *child {
	c.t.Helper()
	<-c.gone
	cfg := c.cfg
	cfg.JoinAddr, cfg.JoinToken = "", ""
	return startChildWith(c.t, cfg, killedWithTest(), c.env...)
}

// join returns the testConfig of a node that joins manager.
func (c *child) join(ip string, role swarm.NodeRole) Config {
	c.t.Helper()
	var sw swarm.Swarm
	c.must(request{Op: "swarm"}, &sw)
	cfg := testConfig(c.t, ip, c.cfg.ListenAddr.Port())
	cfg.Labels = c.cfg.Labels
	cfg.JoinAddr, cfg.JoinToken = c.cfg.AdvertiseAddr.String(), sw.JoinTokens.Worker
	if role == swarm.NodeRoleManager {
		cfg.JoinToken = sw.JoinTokens.Manager
	}
	return cfg
}
