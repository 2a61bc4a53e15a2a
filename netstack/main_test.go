package netstack

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// TestMain fails if a test leaves a goroutine or a socket behind. The tests run in a
// network namespace that has only a loopback interface.
func TestMain(m *testing.M) {
	lab.Enter()
	lab.Shared()
	if err := openLoopback(); err != nil {
		log.Panic(err)
	}
	// Parallel tests mostly wait, so more of them than CPUs run at a time. A value on
	// the command line has priority.
	_ = flag.Set("test.parallel", "16")
	before := openSockets()
	if m.Run() != 0 {
		return
	}
	err := eventually.Within(testTimeout).Poll(func() error {
		runtime.GC() // closes the sockets that tests have dropped
		if left, counted := openSockets()-before, budget.PortSockets.Load(); left > 0 || counted != 0 {
			return fmt.Errorf("%d sockets are left, and %d are counted for published ports", left, counted)
		}
		return goleak.Find()
	})
	if err != nil {
		log.Panic(err)
	}
}

func openLoopback() error {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return err
	}
	return errors.Join(netlink.LinkSetUp(lo), os.WriteFile("/proc/sys/net/ipv4/ping_group_range", []byte("0 0"), 0))
}

// needsNoWayOut is for tests of addresses that the egress has to refuse. Even if it does not,
// no packet may leave the machine.
func needsNoWayOut(t *testing.T) {
	t.Helper()
	if all, err := net.Interfaces(); err != nil || slices.ContainsFunc(all, func(i net.Interface) bool { return i.Flags&(net.FlagUp|net.FlagLoopback) == net.FlagUp }) {
		t.Fatalf("the test's network namespace has the interfaces %v, error %v", all, err)
	}
}

func openSockets() (n int) {
	all, _ := filepath.Glob("/proc/self/fd/*")
	for _, fd := range all {
		if target, _ := os.Readlink(fd); strings.HasPrefix(target, "socket:") {
			n++
		}
	}
	return n
}

// must returns the result of a call that only prepares a test.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func second[T any](_ T, err error) error { return err }

// prints compares values by their text.
func prints(t testing.TB, what, want string, values ...any) {
	t.Helper()
	if got := strings.TrimSpace(fmt.Sprintln(values...)); got != want {
		t.Errorf("%s: %s, want %s", what, got, want)
	}
}

// awaitText waits until a value has a text.
func awaitText(t testing.TB, what, want string, value func() any) {
	t.Helper()
	eventually.Within(testTimeout).NoError(t, what, func() error {
		if got := fmt.Sprint(value()); got != want {
			return fmt.Errorf("%s, want %s", got, want)
		}
		return nil
	})
}

func wantError(t testing.TB, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("error %v, want %q", err, text)
	}
}

func readError(c net.Conn) error {
	c.SetReadDeadline(time.Now().Add(testTimeout))
	return second(c.Read(make([]byte, 1)))
}

// failing runs a subtest on a thread on which a system call fails.
func failing(t *testing.T, call uint32, errno unix.Errno, test func(t *testing.T)) {
	t.Run(errno.Error(), func(t *testing.T) {
		lab.FailCall(t, call, 0, errno)
		test(t)
	})
}
