package netstack

import (
	"io"
	"net"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// TestEgressRefusesSurplus: a task whose connection would take a descriptor of the reserve gets a reset at once.
// Its other connections go on, and with room it gets new ones.
func TestEgressRefusesSurplus(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	to := serve(t, func(c *net.TCPConn) { _, _ = io.Copy(c, c) })
	first, err := o.dial(to)
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	echo := func() {
		_, _ = first.Write([]byte{1})
		if _, err := first.Read(make([]byte, 1)); err != nil {
			t.Errorf("the first connection: %v", err)
		}
	}
	echo() // the server has its descriptor
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	next, _ := unix.Dup(0)
	_ = unix.Close(next)
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: uint64(next) + 1, Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	before := budget.Refused()["egress"]
	_, refusal := o.dial(to)
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if refusal == nil || !strings.Contains(refusal.Error(), "refused") || budget.Refused()["egress"] != before+1 {
		t.Errorf("the surplus gets %v; refused: %v", refusal, budget.Refused())
	}
	second, err := o.dial(to)
	if err != nil {
		t.Fatal(err)
	}
	defer second.Close()
	echo()
}
