package e2e

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// TestClearFramesAreRefused sends plain VXLAN frames for an encrypted network from the
// address of a node on that network. On a plain network they would be accepted.
func TestClearFramesAreRefused(t *testing.T) {
	t.Parallel()
	hosts, addrs := threeMachines(t, privateLAN, 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	for _, tc := range []struct {
		network, option string
		heard           bool
	}{
		{"plain", vniOption + "=5000", true}, // the control: they are accepted
		{"sealed", "encrypted", false},
	} {
		t.Run(tc.network, func(t *testing.T) {
			m.must("network", "create", "-d", "overlay", "--attachable", "--opt", tc.option, tc.network)
			here := m.startAgent("--network", tc.network)
			there := w.startAgent("--network", tc.network)
			eventually.NoError(m.t, "they know each other", func() error { return here.ask(nil, "canary", there.addr(), "x") })
			const frames = 100
			c, frame := clearSocket(t, w.host, w.addr), clearFrame(t, m.vni(tc.network), there.addr(), here.addr())
			for range frames {
				if _, err := c.WriteToUDPAddrPort(frame, dataPort(m.addr)); err != nil {
					t.Fatal(err)
				}
			}
			var heard int
			if tc.heard {
				eventually.NoError(m.t, "clear frames arrive", func() error {
					if here.mustAsk(&heard, "heard"); heard < frames {
						return fmt.Errorf("%d", heard)
					}
					return nil
				})
				return
			}
			eventually.NoError(m.t, "clear frames are dropped and counted", func() error {
				for _, drops := range []map[string]uint64{m.status().Drops, m.sealingOf(tc.network).Drops} {
					if drops["clear_text"] < frames {
						return fmt.Errorf("want %d of clear_text: %v", frames, drops)
					}
				}
				return nil
			})
			if here.mustAsk(&heard, "heard"); heard != 0 {
				t.Errorf("%d of %d clear frames came through", heard, frames)
			}
		})
	}
}

// A clearSender sends plain frames for an encrypted network from three machines, each
// of which runs a node or could run one.
type clearSender struct {
	t     *testing.T
	vni   uint32
	addrs [3]string
	from  [3]*net.UDPConn
	sent  int // of all runs
}

func newClearSender(t *testing.T, vni uint32, hosts [3]*lab.Host, addrs [3]string) *clearSender {
	t.Helper()
	s := &clearSender{t: t, vni: vni, addrs: addrs}
	for i, h := range hosts {
		s.from[i] = clearSocket(t, h, addrs[i])
	}
	return s
}

// run sends frames to each agent from every machine but the agent's own, with the next
// agent's address as the source. stop ends this and checks that no agent has received
// any.
func (s *clearSender) run(agents []*sandbox) (stop func()) {
	s.t.Helper()
	agents = slices.Clone(agents) // agents that end are replaced
	frames := make([][]byte, len(agents))
	for i, a := range agents {
		frames[i] = clearFrame(s.t, s.vni, agents[(i+1)%len(agents)].addr(), a.addr())
	}
	sent, quit, ended := 0, make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		tick := time.NewTicker(5 * time.Millisecond)
		defer tick.Stop()
		for {
			select {
			case <-quit:
				return
			case <-tick.C:
			}
			for i, a := range agents {
				for j, c := range s.from {
					if s.addrs[j] == a.node.addr {
						continue
					}
					if _, err := c.WriteToUDPAddrPort(frames[i], dataPort(a.node.addr)); err == nil {
						sent++
					}
				}
			}
		}
	}()
	return func() {
		s.t.Helper()
		close(quit)
		<-ended
		if sent == 0 {
			s.t.Error("no clear frame could be sent")
		}
		s.sent += sent
		for i, a := range agents {
			if strings.Contains(a.out.String(), clearHeard) {
				s.t.Errorf("agent %d heard a clear frame of %d", i+1, sent)
			}
		}
	}
}

// clearSocket opens a socket at a machine's address for sending frames.
func clearSocket(t *testing.T, h *lab.Host, addr string) (c *net.UDPConn) {
	t.Helper()
	err := h.Do(func() (err error) {
		c, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(addr), 0)))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func dataPort(addr string) netip.AddrPort {
	return netip.AddrPortFrom(netip.MustParseAddr(addr), encap.VXLANPort)
}

// clearFrame returns a VXLAN frame with a UDP datagram to an agent, which contains
// clearMark.
func clearFrame(t *testing.T, vni uint32, src, dst string) []byte {
	t.Helper()
	return append(vxlanHeader(vni), innerFrame(t, src, dst, clearMark)...)
}

// innerFrame returns an Ethernet frame with a UDP datagram to an agent.
func innerFrame(t *testing.T, src, dst, text string) []byte {
	t.Helper()
	from, to := netip.MustParseAddr(src), netip.MustParseAddr(dst)
	b := make([]byte, encap.EthernetHeaderLen+encap.IPv4HeaderLen+encap.UDPHeaderLen+len(text))
	encap.PutEthernet(b, encap.EndpointMAC(to), encap.EndpointMAC(from), encap.EtherTypeIPv4)
	ip := encap.PutIPv4(b[encap.EthernetHeaderLen:], from, to, encap.ProtocolUDP, encap.UDPHeaderLen+len(text))
	copy(ip.Payload()[encap.UDPHeaderLen:], text)
	binary.BigEndian.PutUint16(ip.Payload(), 40000)
	binary.BigEndian.PutUint16(ip.Payload()[2:], agentPort)
	encap.UDP(ip.Payload()).SetLength(encap.UDPHeaderLen + len(text)) // and no checksum, RFC 768
	return b
}
