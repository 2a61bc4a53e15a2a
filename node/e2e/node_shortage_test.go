package e2e

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestShortages: a manager runs out of descriptors, memory and disk space. Each time it refuses the surplus, says
// so, and recovers. Its task and a connection to that outlive all of it.
func TestShortages(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0])
	m.env = []string{"GOMEMLIMIT=90MiB"}
	m.useSmallDisk()
	m.up().tolerateAbsence()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	m.must("service", "create", "-d", "--name", "far", "--constraint", "node.hostname==n2", "-p", "7001:7", "ovnd/whoami")
	m.serve("near", "--constraint", "node.hostname==n1", "-p", "7000:7",
		"--health-cmd", "true", "--health-interval", "100ms", "--health-retries", "1", "ovnd/whoami")
	first := m.waitEcho(7000)
	before := taskPIDs(m)

	run := subtests(t, m, w)
	run("descriptors", func(t *testing.T) { testDescriptorShortage(t, m) })
	run("memory", func(t *testing.T) { testMemoryShortage(t, m) })
	run("disk", func(t *testing.T) { testFullDisk(t, m) })
	run("raft", func(t *testing.T) { testFullRaftLog(t, m) })

	eventually.NoError(m.t, "the task is the first one", func() error {
		if after := taskPIDs(m); after != before {
			return fmt.Errorf("the tasks were\n%s\nand are\n%s", before, after)
		}
		return nil
	})
	if err := exchangeByte(first); err != nil {
		t.Errorf("the first connection: %v", err)
	}
}

func testDescriptorShortage(t *testing.T, m *node) {
	var ample unix.Rlimit
	if err := unix.Prlimit(m.process.Pid(), unix.RLIMIT_NOFILE, nil, &ample); err != nil {
		t.Fatal(err)
	}
	limit := func(n uint64) {
		if err := unix.Prlimit(m.process.Pid(), unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: n, Max: ample.Max}, nil); err != nil {
			t.Fatal(err)
		}
	}
	defer limit(ample.Cur)
	limit(400)
	held := m.holdUntilRefused(t, 7000, func(net.Conn) {})
	if s := m.status(); !hasWarningCode(s, types.WarnDescriptors) || s.Limits.Refused["published"] == 0 || s.Limits.MaxDescriptors != 400 {
		t.Errorf("after %d connections the status has %+v, %v", len(held), s.Limits, s.Warnings)
	}
	m.serve("beside", "--constraint", "node.hostname==n1", "host", "sleep", "10000") // from the reserve
	m.must("service", "rm", "beside")

	limit(1) // not even a reserve: health checks and accept fail
	time.Sleep(400 * time.Millisecond)
	limit(ample.Cur) // the warning's remedy
	m.waitEcho(7000)
	for _, c := range held {
		if err := exchangeByte(c); err != nil {
			t.Fatalf("a connection that was admitted: %v", err)
		}
	}
}

func testMemoryShortage(t *testing.T, m *node) {
	m.waitEcho(7001)
	data := make([]byte, 8<<20)
	held := m.holdUntilRefused(t, 7001, func(c net.Conn) {
		_ = c.(*net.TCPConn).SetReadBuffer(16 << 10)
		_ = c.SetDeadline(time.Time{})
		go c.Write(data) // the echo is not read yet, so it fills the node's buffers
		time.Sleep(10 * time.Millisecond)
	})
	if s := m.status(); !hasWarningCode(s, types.WarnMemory) || s.Limits.MaxMemory != 60<<20 {
		t.Errorf("after %d connections the status has %+v, %v", len(held), s.Limits, s.Warnings)
	}
	_ = held[0].(*net.TCPConn).SetReadBuffer(1 << 20)
	_ = held[0].SetReadDeadline(time.Now().Add(time.Minute))
	if n, err := io.CopyN(io.Discard, held[0], int64(len(data))); err != nil {
		t.Errorf("a connection that was admitted returns %d bytes: %v", n, err)
	}
	for _, c := range held {
		_ = c.Close()
	}
	m.waitEcho(7001)
}

func testFullDisk(t *testing.T, m *node) {
	free := m.fillDisk()
	// Its assignment does not fit the pages that the agent's database has.
	m.must("service", "create", "-d", "--name", "late", "--constraint", "node.hostname==n1", "--restart-condition", "none",
		"--env", "PADDING="+strings.Repeat("x", 100_000), "host", "sleep", "10000")
	m.waitMentions("Accepted", "service", "ps", "late")
	if s := m.status(); !hasWarningCode(s, types.WarnDiskFull) {
		t.Errorf("the warnings are %v", s.Warnings)
	}
	free()
	m.waitMentions("Running", "service", "ps", "--format", "{{.CurrentState}}", "late")
	if s := m.status(); hasWarningCode(s, types.WarnDiskFull) {
		t.Errorf("with room the warnings are %v", s.Warnings)
	}
	m.must("service", "rm", "late")
}

func testFullRaftLog(t *testing.T, m *node) {
	free := m.fillDisk()
	var failed result
	for i := 0; failed.code == 0; i++ {
		failed = m.runWith(io.LimitReader(rand.Reader, 900<<10), "config", "create", fmt.Sprint("c", i), "-")
	}
	for _, r := range []result{failed, m.run("service", "ls")} {
		if !strings.Contains(r.stderr, "disk is full") {
			t.Errorf("the manager says: %s", r.stderr)
		}
	}
	if s := m.status(); s.Role != "manager" || !hasWarningCode(s, types.WarnDiskFull) {
		t.Errorf("the status has role %s, and warnings %v", s.Role, s.Warnings)
	}
	free()
	m.waitSucceeds("network", "create", "after")
	m.must("config", "inspect", "c0")
}

// useSmallDisk puts the node's state directory on a file system of its own.
func (n *node) useSmallDisk() {
	if err := errors.Join(os.Mkdir(n.stateDir, 0o700), unix.Mount("tmpfs", n.stateDir, "tmpfs", 0, "mode=0700,size=64m")); err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { _ = unix.Unmount(n.stateDir, unix.MNT_DETACH) })
}

// fillDisk fills the file system of useSmallDisk until free is called.
func (n *node) fillDisk() (free func()) {
	path := filepath.Join(n.stateDir, "fill")
	if err := os.WriteFile(path, make([]byte, 64<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
		n.t.Fatalf("fill the disk: %v", err)
	}
	free = func() { _ = os.Remove(path) }
	n.t.Cleanup(free)
	return free
}

// waitEcho is openEcho for a port that may still refuse clients. The connection ends with the test.
func (n *node) waitEcho(port int) (c net.Conn) {
	n.t.Helper()
	eventually.NoError(n.t, "the port accepts a client", func() (err error) {
		c, err = n.openEcho("tcp", port)
		return err
	})
	n.t.Cleanup(func() { _ = c.Close() })
	return c
}

// holdUntilRefused opens connections and calls use with each, until the node resets one. They end with the test.
func (n *node) holdUntilRefused(t *testing.T, port int, use func(net.Conn)) (held []net.Conn) {
	t.Helper()
	for len(held) < 500 {
		c, err := n.openEcho("tcp", port)
		reset := errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
		if reset && len(held) > 0 {
			return held
		}
		if err != nil {
			t.Fatalf("connection %d: %v", len(held), err)
		}
		t.Cleanup(func() { _ = c.Close() })
		held = append(held, c)
		use(c)
	}
	t.Fatal("the node refuses no connection")
	return nil
}

func hasWarningCode(s types.Status, code string) bool {
	return slices.ContainsFunc(s.Warnings, func(w types.Warning) bool { return w.Code == code })
}
