package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// waitPackets waits until the node's status says that its packets to a peer are sealed, or clear.
func (n *node) waitPackets(peer, want string) {
	n.t.Helper()
	eventually.NoError(n.t, fmt.Sprintf("packets of %s to %s are %s", n.name, peer, want), func() error {
		peers := n.status().Peers
		if i := slices.IndexFunc(peers, func(p types.PeerState) bool { return p.IP.String() == peer }); i < 0 || peers[i].Packets != want {
			return fmt.Errorf("%+v", peers)
		}
		return nil
	})
}

// checkSaysSealed checks what commands say about the packets to the other nodes of a network, and to a name there.
func (n *node) checkSaysSealed(network, name string, sealed bool) {
	n.t.Helper()
	want, other := types.PacketsClear, types.PacketsSealed
	if sealed {
		want, other = other, want
	}
	if out := n.must("network", "inspect", "--verbose", network); !strings.Contains(out, `"Packets": "`+want) || strings.Contains(out, `"Packets": "`+other) {
		n.t.Errorf("network inspect --verbose does not say %s:\n%s", want, out)
	}
	if out := n.must("status"); !strings.Contains(out, "   "+withMesh(want)+"   ") {
		n.t.Errorf("status does not say %s:\n%s", want, out)
	}
	if out := n.run("ping", "--network", network, name).stdout; !strings.Contains(out, "SEALED WITH") || strings.Contains(out, "nothing: clear") == sealed {
		n.t.Errorf("ping does not say %s:\n%s", want, out)
	}
}

// A tappedPair is two agents on two nodes and the network net, and a wiretap between them.
type tappedPair struct {
	here, there *sandbox
	wire        *wiretap
	exchanges   int
}

func newTappedPair(m, w *node) *tappedPair {
	m.must("network", "create", "--attachable", "net")
	return &tappedPair{
		here: m.startAgent("--network", "net", "--name", "here"), there: w.startAgent("--network", "net", "--name", "there"),
		wire: tap(m.t, "ens3", m.host),
	}
}

// expectWire exchanges a text, and checks whether it is on the wire.
func (p *tappedPair) expectWire(packets string) {
	n := p.here.node
	n.t.Helper()
	p.exchanges++
	text := fmt.Sprintf("%s-%d", canary, p.exchanges)
	p.wire.watch(text, []byte(text))
	eventually.NoError(n.t, "an exchange", func() error { return p.here.ask(nil, "canary", p.there.addr(), text) })
	if packets == types.PacketsClear {
		p.wire.expectSeen(text)
		return
	}
	// The wiretap has read the exchange when it sees a later frame.
	marker := fmt.Sprintf("%s-%d", plainCanary, p.exchanges)
	p.wire.watch(marker, []byte(marker))
	if _, err := clearSocket(n.t, n.host, n.addr).WriteToUDPAddrPort([]byte(marker), dataPort(p.there.node.addr)); err != nil {
		n.t.Fatal(err)
	}
	p.wire.expectSeen(marker)
	p.wire.expectUnseen(text)
}

// withMesh returns what status says of a peer with such packets on plain networks. The routing mesh is always sealed.
func withMesh(packets string) string {
	if packets == types.PacketsClear {
		return types.PacketsMixed
	}
	return packets
}

// expectBoth is expectWire after both nodes say so.
func (p *tappedPair) expectBoth(packets string) {
	m, w := p.here.node, p.there.node
	m.t.Helper()
	m.waitPackets(w.addr, withMesh(packets))
	w.waitPackets(m.addr, withMesh(packets))
	p.expectWire(packets)
}

// TestSealModes restarts a worker with another value of --seal, and then without the option. An open connection
// goes on.
func TestSealModes(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, tc := range []struct{ mode, format, before, after string }{
		{"all", privateLAN, types.PacketsClear, types.PacketsSealed},
		{"none", "192.0.2.%d", types.PacketsSealed, types.PacketsClear},
	} {
		t.Run(tc.mode, func(t *testing.T) {
			t.Parallel()
			hosts, addrs := threeMachines(t, tc.format, 24)
			m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
			w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
			p := newTappedPair(m, w)
			p.expectWire(tc.before)
			p.here.open(p.there.addr())
			for _, args := range [][]string{{"--seal", tc.mode}, nil} {
				w.kill()
				w.up(args...)
				p.expectBoth(tc.after)
				p.here.mustAsk(nil, "exchange")
			}
			m.checkSaysSealed("net", "there", tc.after == types.PacketsSealed)
			if tc.mode == "none" && !strings.Contains(m.waitWarning(types.WarnClearText).Remedy, "--seal public") {
				t.Errorf("the warnings are %+v", m.status().Warnings)
			}
		})
	}
}
