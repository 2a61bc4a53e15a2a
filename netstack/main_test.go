package netstack

import (
	"errors"
	"flag"
	"log"
	"net"
	"os"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"go.uber.org/goleak"

	"github.com/ovnd/ovnd/lab"
)

// TestMain fails if a test leaves a goroutine behind. The tests run in a
// network namespace that has only a loopback interface.
func TestMain(m *testing.M) {
	lab.Enter()
	lab.Shared()
	if err := openLoopback(); err != nil {
		log.Fatal(err)
	}
	// Parallel tests mostly wait, so more of them than CPUs run at a time. A value on
	// the command line has priority.
	_ = flag.Set("test.parallel", "16")
	goleak.VerifyTestMain(m)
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
