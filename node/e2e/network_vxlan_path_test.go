package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// dropVXLAN makes a host drop arriving VXLAN by its header, and pass other datagrams at that port.
func dropVXLAN(t *testing.T, h *lab.Host) (heal func()) {
	t.Helper()
	h.Nft(t, "table ip hypervisor { chain in { type filter hook prerouting priority -300; udp dport 4789 @th,64,8 0x08 drop; }; }", "-f", "-")
	return func() { h.Nft(t, "", "delete", "table", "ip", "hypervisor") }
}

// waitWarningWhile repeats an action until the node has a warning with a code and a text. The empty text waits for
// the end of all warnings with the code.
func (n *node) waitWarningWhile(action func(), code, text string) {
	n.t.Helper()
	eventually.NoError(n.t, fmt.Sprintf("%s has the warning %s: %q", n.name, code, text), func() error {
		action()
		causes := ""
		for _, w := range n.status().Warnings {
			if w.Code == code {
				causes += w.Cause
			}
		}
		if (text == "") != (causes == "") || !strings.Contains(causes, text) {
			return fmt.Errorf("it has %q", causes)
		}
		return nil
	})
}

// A pair in one LAN encrypts while its path drops VXLAN in one direction, and says so.
func TestPathDropsVXLAN(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.168.50.%d", 24)
	heal := dropVXLAN(t, hosts[1])
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	m.must("network", "create", "--attachable", "--subnet", "10.10.0.0/16", "net")
	m.must("network", "create", "--attachable", "--subnet", "10.20.0.0/16", "--opt", "encrypted", "sealed")
	a, b := m.startAgent("--network", "net", "--network", "sealed"), w.startAgent("--network", "net", "--network", "sealed")
	a.exchangeLarge(b)
	talk := func() { a.mustAsk(nil, "send", b.addr(), "1") }
	m.waitWarningWhile(talk, types.WarnVXLANBlocked, "The path to n2 drops VXLAN")
	const packets = "{{range .Peers}}{{.Packets}}{{end}}"
	m.waitPrints(types.PacketsSealed, "status", "-f", packets)

	heal()
	for _, n := range []*node{m, w} {
		n.waitWarningWhile(talk, types.WarnVXLANBlocked, "")
		n.waitPrints(types.PacketsMixed, "status", "-f", packets)
		checkStatus(t, n)
	}
	a.exchangeLarge(b)
}
