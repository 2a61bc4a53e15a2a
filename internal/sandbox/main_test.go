package sandbox

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// The test binary is also the shim process and `ovnd run`. The latter must be a
// separate process to get signals and a terminal.
const runEnv = "OVND_TEST_RUN" // a testRun in JSON

type testRun struct {
	Spec Spec
	Args []string
	Env  []string
	Dir  string
}

// graceEnv sets the time between SIGTERM and SIGKILL. The default is long enough to
// distinguish a process that must be killed from a slow machine.
const graceEnv = "OVND_TEST_GRACE"

// patience is the timeout for events that take less than a second on an idle machine.
const patience = time.Minute

func init() {
	protocol.EndGrace = 3 * patience
	if d, err := time.ParseDuration(os.Getenv(graceEnv)); err == nil {
		protocol.EndGrace = d
	}
}

func TestMain(m *testing.M) {
	MaybeInit()
	runHelper()
	enterWorld()
	if v, ok := os.LookupEnv(runEnv); ok {
		os.Unsetenv(runEnv)
		var r testRun
		if err := json.Unmarshal([]byte(v), &r); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		code, err := Run(context.Background(), r.Spec, Command{Args: r.Args, Env: r.Env, Dir: r.Dir})
		if err != nil {
			fmt.Fprintln(os.Stderr, "ovnd run:", err)
		}
		os.Exit(code)
	}
	// Commands would inherit what nohup or a script's & ignores. A handled signal is not inherited.
	for _, s := range []os.Signal{syscall.SIGHUP, syscall.SIGINT} {
		if signal.Ignored(s) {
			signal.Notify(make(chan os.Signal, 1), s)
		}
	}
	lab.Shared()
	os.Exit(m.Run())
}

// A fakeNode implements only the node's side of sandboxes.
type fakeNode struct {
	t      *testing.T
	socket string
	server *Server
	stop   func() // ends the server like the death of a node

	mu       sync.Mutex
	attached map[string][]Devices
	pids     map[string]int
	sessions map[string]*Session
	count    int    // arguments of successful Attach calls
	refuse   error  // result of Attach
	asked    func() // if not nil, Attach calls it first
}

// newFakeNode starts a fakeNode.
func newFakeNode(t *testing.T) *fakeNode {
	t.Helper()
	n := &fakeNode{
		t: t, socket: filepath.Join(t.TempDir(), "sandbox.sock"),
		attached: make(map[string][]Devices), pids: make(map[string]int), sessions: make(map[string]*Session),
	}
	n.start()
	t.Cleanup(func() { n.stop() })
	return n
}

func (n *fakeNode) start() {
	n.t.Helper()
	n.mu.Lock()
	clear(n.sessions) // connections of the last server
	n.mu.Unlock()
	s, err := NewServer(n.socket, n, nil)
	if err != nil {
		n.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	n.server = s
	n.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			n.t.Errorf("Server.Run: %v", err)
		}
	})
}

const testToken = "0123456789abcdef"

func (n *fakeNode) Attach(_ context.Context, a Attachment) error {
	n.mu.Lock()
	asked := n.asked
	n.mu.Unlock()
	if asked != nil {
		asked()
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.refuse != nil {
		return n.refuse
	}
	if a.Token != testToken {
		return errors.New("wrong token")
	}
	n.attached[a.ID], n.pids[a.ID], n.sessions[a.ID] = a.Devices, a.PID, a.Session
	if a.Resolver != nil {
		_ = a.Resolver.Close()
	}
	n.count++
	return nil
}

func (n *fakeNode) Detach(id string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, d := range n.attached[id] {
		for _, q := range d.Queues {
			q.Close()
		}
	}
	delete(n.attached, id)
	delete(n.pids, id)
}

// wait waits until cond returns true. cond is called with the lock held.
func (n *fakeNode) wait(what string, cond func() bool) {
	n.t.Helper()
	eventually.Within(patience).True(n.t, what, func() bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		return cond()
	})
}

// lastID makes the IDs of sandboxes unique.
var lastID atomic.Uint64

// spec returns a sandbox of n with one interface, 10.10.0.i.
func (n *fakeNode) spec(i int) Spec {
	return Spec{
		ID:         fmt.Sprintf("%064x", lastID.Add(1)),
		Name:       fmt.Sprintf("box%d", i),
		Interfaces: []Interface{testInterface("eth0", fmt.Sprintf("10.10.0.%d/16", i))},
		NodeSocket: n.socket,
		Token:      testToken,
	}
}

func testInterface(name string, addrs ...string) Interface {
	in := Interface{Name: name, NetworkName: "net-" + name, MTU: 1450, Queues: 1}
	for _, a := range addrs {
		in.Addrs = append(in.Addrs, netip.MustParsePrefix(a))
	}
	if len(addrs) > 0 {
		in.MAC = encap.EndpointMAC(in.Addrs[0].Addr())
	}
	return in
}

// output runs args in a sandbox and returns its output and exit code.
func output(t *testing.T, s Spec, c Command) (stdout string, code int, err error) {
	t.Helper()
	out, err := os.Create(filepath.Join(t.TempDir(), "out"))
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	null, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	c.Stdin, c.Stdout = null, out
	if c.Stderr == nil {
		c.Stderr = out
	}
	code, err = Run(t.Context(), s, c)
	b, rerr := os.ReadFile(out.Name())
	if rerr != nil {
		t.Fatal(rerr)
	}
	return string(b), code, err
}

func mustOutput(t *testing.T, s Spec, args ...string) string {
	t.Helper()
	out, code, err := output(t, s, Command{Args: args})
	if err != nil || code != 0 {
		t.Fatalf("%q: exit code %d, error %v, output:\n%s", args, code, err, out)
	}
	return strings.TrimSpace(out)
}
