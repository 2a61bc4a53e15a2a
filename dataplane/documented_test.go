package dataplane

import (
	"errors"
	"fmt"
	"math/bits"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/testutil/claimtest"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "unknown-syns", maxStrangers)
	claimtest.Documented(t, "refusals", refusalsPerSecond, bits.Len(refusalLimits-1))
}

// portNamer names flows by their direction and server port, and its rules deny port 81.
type portNamer struct{}

func (portNamer) Edge(f flowtrack.Flow) (flowlog.Edge, bool) {
	if f.Inbound {
		return flowlog.Edge{To: flowlog.Party{Name: "in"}, Port: f.Local.Port()}, true
	}
	return flowlog.Edge{To: flowlog.Party{Name: "out"}, Port: f.Remote.Port()}, true
}

func (portNamer) Awaits(netip.Addr) bool       { return false }
func (portNamer) Denied(f flowtrack.Flow) bool { return f.Inbound && f.Local.Port() == 81 }
func (portNamer) Connections() []firewall.Flow { return nil }

func (n portNamer) Decide(q firewall.Query) firewall.Verdict {
	if n.Denied(q.Flow) {
		return firewall.Deny
	}
	return firewall.Allow
}

// The switch counts a task's connections, so the task cannot keep one out of the flow log.
func TestSwitchFeedsTheFlowLog(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	task, far := w.nodes[0].sandbox("task", "net", "10.10.0.3/16"), w.nodes[1].sandbox("far", "net", "10.10.0.4/16")
	log := flowlog.New(t.TempDir(), 0)
	task.port.Close()
	task.meter = flowlog.NewMeter(log, portNamer{})
	task.open("net")
	w.nodes[0].sw.SetRules("net", task.addr, portNamer{})
	for _, c := range []struct {
		from, to *sandbox
		port     uint16
	}{{task, far, 79}, {far, task, 80}, {far, task, 81}} {
		err := c.from.host.Do(func() error {
			_, err := net.DialTimeout("tcp", netip.AddrPortFrom(c.to.addr, c.port).String(), testTimeout)
			return err
		})
		if !errors.Is(err, syscall.ECONNREFUSED) {
			t.Fatalf("port %d: %v, want a refusal", c.port, err)
		}
	}
	task.port.Close() // it waits for the workers, and ends the flows
	report, err := log.Query(t.Context(), flowlog.Filter{})
	var rows []string
	for k := range report.Rows {
		rows = append(rows, fmt.Sprint(k.To, " ", k.Port, " ", k.Verdict))
	}
	slices.Sort(rows)
	if want := []string{"in 80 refused", "in 81 denied", "out 79 refused"}; err != nil || !slices.Equal(rows, want) {
		t.Errorf("the log has %q, %v; want %q", rows, err, want)
	}
}

func TestRefusalsAreRateLimited(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	task := w.nodes[0].sandbox("task", "net", "10.10.0.3/16")
	w.nodes[0].sw.SetRules("net", task.addr, portNamer{})
	g := task.port.guard.Load()
	synctest.Test(t, func(t *testing.T) { // so that no time passes
		r := &guardRunner{sw: w.nodes[0].sw, refusals: make(chan refusal, 4*refusalsPerSecond)}
		for _, from := range []string{"10.10.0.4:1", "10.10.0.5:1"} {
			syn := encap.NewTCPSegment(netip.MustParseAddrPort(from), netip.AddrPortFrom(task.addr, 81), encap.TCPFlagSYN, 0, 0, 0)
			for range 2 * refusalsPerSecond {
				r.queueAnswer(task.port, g, firewall.Reject, syn, true)
			}
		}
		if len(r.refusals) != 2*refusalsPerSecond {
			t.Errorf("two sources get %d resets at once", len(r.refusals))
		}
	})
}

func TestSYNsOfStrangersLeaveRoom(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	task := w.nodes[0].sandbox("task", "net", "10.10.0.3/16")
	w.nodes[1].host.Addr("eth0", "192.0.2.9/24")
	stranger := newRawSender(t, w.nodes[1].host, "192.0.2.9", w.nodes[0])
	headers := datagram(4097, encap.EndpointMAC(task.addr), "10.10.0.9", "10.10.0.3")[:plainPrefix]
	syn := encap.NewTCPSegment(netip.MustParseAddrPort("10.10.0.9:1"), netip.AddrPortFrom(task.addr, 80), encap.TCPFlagSYN, 0, 0, 0)
	const sent = 2 * maxStrangers
	for range sent {
		stranger.send(slices.Concat(headers, syn))
	}
	var total Ledger
	seen := eventually.Within(testTimeout).Holds(func() bool {
		total = w.nodes[0].sw.Stats().Total
		return total.Held+total.Drops[DropUnknownVTEP.String()] >= sent
	})
	if !seen || total.Held > maxStrangers {
		t.Errorf("%d of %d SYNs wait; drops: %v", total.Held, sent, total.Drops)
	}
}
