package sandbox

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

func dial(t *testing.T, n *fakeNode) *protocol.Conn {
	t.Helper()
	c, err := protocol.Dial(t.Context(), n.socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	if err := c.SetDeadline(time.Now().Add(patience)); err != nil {
		t.Fatal(err)
	}
	return c
}

// pipeFD returns a descriptor that does not belong to a TUN device.
func pipeFD(t *testing.T) int {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close(); w.Close() })
	return int(r.Fd())
}

func TestServerRefuses(t *testing.T) {
	n := newFakeNode(t)
	valid := func() protocol.AttachMessage {
		s := n.spec(3)
		return protocol.AttachMessage{Version: protocol.Version, ID: s.ID, Token: s.Token, Interfaces: s.Interfaces}
	}
	other := valid()
	other.Version++
	token := valid()
	token.Token = strings.Repeat("x", protocol.MaxToken+1)
	queues := valid()
	queues.Interfaces[0].Queues = 2
	name := valid()
	name.Interfaces[0].Name = "../eth0"
	for _, c := range []struct {
		name   string
		m      any
		fds    []int
		answer protocol.NodeKind
		text   string
	}{
		{"no TUN device", valid(), []int{pipeFD(t)}, protocol.NodeRefused, "not a TUN device's"},
		{"no descriptor", valid(), nil, protocol.NodeRefused, "but carries 0"},
		{"too few descriptors", queues, []int{pipeFD(t)}, protocol.NodeRefused, "announces 2 descriptors, but carries 1"},
		{"another version", other, []int{pipeFD(t)}, protocol.NodeGone, "version " + strconv.Itoa(other.Version)},
		{"long token", token, []int{pipeFD(t)}, protocol.NodeRefused, "token"},
		{"bad name", name, []int{pipeFD(t)}, protocol.NodeRefused, "not a name"},
		{"no attach message", "hello", nil, protocol.NodeRefused, "decode"},
	} {
		t.Run(c.name, func(t *testing.T) {
			conn := dial(t, n)
			if err := conn.Send(c.m, c.fds...); err != nil {
				t.Fatal(err)
			}
			var m protocol.NodeMessage
			if err := conn.ReceiveInto(&m); err != nil {
				t.Fatal(err)
			}
			if m.Kind != c.answer || !strings.Contains(m.Text, c.text) {
				t.Errorf("answer %q: %q; want %q with %q", m.Kind, m.Text, c.answer, c.text)
			}
			if err := conn.ReceiveInto(&m); err == nil {
				t.Errorf("the connection stays open")
			}
		})
	}
	if n.count != 0 {
		t.Errorf("%d were attached", n.count)
	}
}

// Only processes of the node's own user may connect, whatever the modes of the socket
// and the directories are.
func TestServerChecksUser(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root for a second user")
	}
	dir, err := os.MkdirTemp("/tmp", "ovnd-test-") //nolint:usetesting // only root can enter t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	n := &fakeNode{t: t, socket: filepath.Join(dir, "s"), attached: map[string][]Devices{}, pids: map[string]int{}}
	n.start()
	t.Cleanup(func() { n.stop() })
	if st, err := os.Stat(n.socket); err != nil || st.Mode().Perm() != 0o600 {
		t.Errorf("socket: mode %v, error %v", st.Mode(), err)
	}
	if err := errors.Join(os.Chmod(dir, 0o755), os.Chmod(n.socket, 0o666)); err != nil {
		t.Fatal(err)
	}
	h := helper(t, "dial", n.socket)
	cmd := exec.Command("/proc/self/exe", h.Args[1:]...)
	cmd.Env = append(os.Environ(), h.Env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "closed without answer") {
		t.Errorf("another user: %v: %s", err, out)
	}
}

// dialServer connects to the server at args[0] and prints the result.
func dialServer(args []string) error {
	c, err := protocol.Dial(context.Background(), args[0])
	if err != nil {
		return err
	}
	_ = c.Send(protocol.AttachMessage{Version: protocol.Version + 1}) // an accepted client would get an answer
	var m protocol.NodeMessage
	if err := c.ReceiveInto(&m); err == nil {
		return errors.New("answered: " + m.Text)
	}
	os.Stdout.WriteString("closed without answer\n")
	return nil
}

func TestServerReplacesStaleSocket(t *testing.T) {
	// The path is too long for a socket's address, as paths in users' directories may be.
	dir := filepath.Join(t.TempDir(), strings.Repeat("long/", 30))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "sandbox.sock")
	for range 2 { // the first does not remove it
		s, err := NewServer(path, nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		s.socket.Close()
	}
	s, err := NewServer(path, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- s.Run(ctx) }()
	c, err := protocol.Dial(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	if _, err := os.Lstat(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the socket is still there: %v", err)
	}
}

// A sandbox that loses its connection to a stopping node must not connect to that node
// again.
func TestServerStopsListeningFirst(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	for range 200 {
		s, err := NewServer(path, nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- s.Run(ctx) }()
		c, err := protocol.Dial(t.Context(), path)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Millisecond) // it is served, as a rule
		cancel()
		if _, _, err := c.Receive(); err == nil {
			t.Error("a node that stops has something to say")
		}
		if again, err := protocol.Dial(t.Context(), path); err == nil {
			again.Close()
			t.Error("a node that has closed its connections takes new ones")
		}
		c.Close()
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	}
}

func TestPeerThatSaysNothing(t *testing.T) {
	tier.CI(t) // takes as long as the server waits
	t.Parallel()
	n := newFakeNode(t)
	c := dial(t, n)
	var m protocol.NodeMessage
	if err := c.ReceiveInto(&m); err != nil || m.Kind != protocol.NodeRefused || !strings.Contains(m.Text, "timeout") {
		t.Errorf("answer %+v, error %v", m, err)
	}
}

// A logout may remove the directory of the socket.
func TestSocketComesBack(t *testing.T) {
	defer func(d time.Duration) { socketCheck = d }(socketCheck)
	socketCheck = time.Millisecond
	n := newFakeNode(t)
	defer n.stop() // before socketCheck changes
	if err := os.Remove(n.socket); err != nil {
		t.Fatal(err)
	}
	n.wait("the socket is back", func() bool { _, err := os.Stat(n.socket); return err == nil })
	mustOutput(t, n.spec(3), "true")
}

// FuzzParseShimMessage passes random messages to the node, as an attached shim process
// might send them.
func FuzzParseShimMessage(f *testing.F) {
	f.Add([]byte(`{"kind":"started","time":"2026-01-02T03:04:05Z"}`), 1)
	f.Add([]byte(`{"kind":"exited","exit":{"code":137,"signal":9,"finished_at":"2026-01-02T03:04:05Z"}}`), 0)
	f.Add([]byte(`{"kind":"executed","exec":7}`), 1)
	f.Add([]byte(`{"kind":"exec-failed","exec":7,"exit":{"code":127,"error":"x"}}`), 0)
	f.Add([]byte(`{"kind":"exec-exited","exec":1,"exit":{}}`), 0)
	f.Fuzz(func(t *testing.T, b []byte, n int) {
		if n < 0 || n > protocol.MaxDescriptors {
			return
		}
		m, err := protocol.ParseShimMessage(b, n)
		if err != nil {
			return
		}
		// No message may cause a panic, whatever came before. The descriptors with
		// these numbers do not exist.
		s := newSession(nil, slog.New(slog.DiscardHandler))
		s.execs[1] = &Process{session: s, id: 1, running: make(chan struct{}), ended: make(chan struct{})}
		fds := make([]int, n)
		for i := range fds {
			fds[i] = -1
		}
		for range 2 {
			if m.Kind == protocol.EventExited {
				_ = s.end(*m.Exit) // handle would answer
			} else {
				_ = s.handle(m, fds)
			}
		}
	})
}
