package overlay

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func (n *testNode) awaitFlow(from, to string, verdict flowlog.Verdict) {
	n.t.Helper()
	eventually.NoError(n.t, fmt.Sprint("a flow from ", from, " to ", to), func() error {
		rows := must(n.flows.Query(n.t.Context(), flowlog.Filter{})).Rows
		for k := range rows {
			if k.From.Name == from && k.To.Name == to && k.Verdict == verdict {
				return nil
			}
		}
		return fmt.Errorf("the log has %v", rows)
	})
}

func TestFlowsOfHost(t *testing.T) {
	n := newNode(t, "a").withFlowLog().start()
	client, web := n.client(plainNet, 10), n.web(plainNet, 11)
	echo(t, client.DialContext, web.Addr(), 80)
	n.awaitFlow("client", "web", flowlog.OK)
	client.CountOutside(encap.ProtocolTCP, "example.org", 443, nil, flowlog.Denied)
	n.awaitFlow("client", "example.org", flowlog.Denied)
	n.localCounter(plainNet.ID, client.Addr(), ownerNamed("bypass"))(netip.AddrPortFrom(web.Addr(), 80), nil).Close()
	n.awaitFlow("bypass", "web", flowlog.OK)

	wantWarnings(t, n.Warnings())
	check(t, os.WriteFile(filepath.Join(n.o.stateDir, "flows"), nil, 0o600))
	n.flows.Save()
	wantWarnings(t, n.Warnings(), "The flow log cannot be saved")
}

func TestNoFlowLog(t *testing.T) {
	n := newNode(t, "a").start()
	equal(t, "meter", n.Meter(plainNet.ID, loopback, ownerNamed("client")), nil)
	c, _ := net.Pipe()
	equal(t, "connection", n.client(plainNet, 10).CountOutside(encap.ProtocolTCP, "example.org", 443, c, flowlog.OK), c)
}

func TestBalancerHasMeterOnlyForDevices(t *testing.T) {
	n := newNode(t, "a").withFlowLog().start()
	must(n.Acquire(plainNet))
	n.store.Publish(mixedNetwork())
	prints(t, "meters", "false true", n.balancerMeter(plainNet.ID, loopback) != nil, n.balancerMeter("mixed", loopback) != nil)
}
