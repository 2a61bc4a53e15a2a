package dataplane

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ovnd/ovnd/crypto"
)

// tap adds a tap. It returns a function that compares the packets since its last call.
func (r *rig) tap(cfg TapConfig) (expect func(want ...string)) {
	cfg.Snaplen = 2000
	tap := must(r.AddTap(cfg))
	return func(want ...string) {
		r.t.Helper()
		synctest.Wait()
		var got []string
		packets, _ := tap.Read()
		for _, p := range packets {
			where, what := p.Port, describe(p.Data)
			if cfg.Underlay {
				where, what = keyOf(rigPeers, netip.AddrPortFrom(p.Peer, rigAddr.Port())), describeFrame(p.Data)
			}
			if p.Raw {
				what = fmt.Sprint(p.Length, " bytes")
			}
			equal(r.t, "a packet has no time", p.Time.IsZero(), false)
			got = append(got, strings.TrimSpace(fmt.Sprintln(where, map[bool]string{true: "out", false: "in"}[p.Sent], what, p.Drop)))
		}
		if !slices.Equal(got, want) {
			r.t.Errorf("tap:\n got %q\nwant %q", got, want)
		}
	}
}

func TestTapsSelectPackets(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const local, stolen, stray = "udp 10.0.0.3:1 > 10.0.0.4:2", "udp 10.0.0.3:1 > 10.0.0.2:2", "udp 10.0.0.20:1 > 10.0.0.9:2"
		a, b := r.stack("a", "10.0.0.2", StackPortConfig{}), r.stack("b", "10.0.0.3", StackPortConfig{})
		r.stack("c", "10.0.0.4", StackPortConfig{})
		equal(t, "tapped", r.Tapped(), false)
		all, ofA := r.tap(TapConfig{}), r.tap(TapConfig{EndpointIDs: []string{"a"}, Addrs: a.cfg.Addrs})
		underlay, wire := r.tap(TapConfig{Underlay: true, NetworkID: "net"}), r.tap(TapConfig{Underlay: true, Wire: true})
		drops, other := r.tap(TapConfig{Underlay: true, DropsOnly: true}), r.tap(TapConfig{NetworkID: "other"})
		underlayOfA := r.tap(TapConfig{Underlay: true, EndpointIDs: []string{"a"}, Addrs: a.cfg.Addrs})
		equal(t, "tapped", r.Tapped(), true)
		r.send(a, udpOut)
		r.send(b, local)
		r.receive("n2", udpIn, stolen, stray, "ask 10.0.0.20 > 10.0.0.2")
		r.arrive("n2", []byte("short"))
		r.collect()
		all("a out "+udpOut, "c in "+local, "b out "+local, "a in "+udpIn, "in "+stolen+" stolen_source", "in "+stray+" no_endpoint")
		ofA("a out "+udpOut, "a in "+udpIn, "in "+stolen+" stolen_source")
		underlay("n2 out "+udpOut, "n2 in "+udpIn, "n2 in "+stolen+" stolen_source", "n2 in "+stray+" no_endpoint", "n2 in ask 10.0.0.20 > 10.0.0.2")
		underlayOfA("n2 out "+udpOut, "n2 in "+udpIn, "n2 in "+stolen+" stolen_source")
		wire("n2 out 86 bytes", "n2 in 86 bytes", "n2 in 86 bytes", "n2 in 86 bytes", "n2 in 50 bytes", "n2 out 50 bytes", "n2 in 5 bytes")
		drops("n2 in "+stolen+" stolen_source", "n2 in "+stray+" no_endpoint", "n2 in 5 bytes bad_vxlan")
		other()
	})
}

func TestTapsSeeHandshakesAndFailedSends(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(withEncryption)
		a, handshake := r.port("a", "10.0.0.2", PortConfig{}), fmt.Sprint(crypto.HandshakeLen, " bytes")
		underlay, wire, drops := r.tap(TapConfig{Underlay: true}), r.tap(TapConfig{Underlay: true, Wire: true}), r.tap(TapConfig{DropsOnly: true})
		r.connect()
		wire("n2 out "+handshake, "n2 in "+handshake, "n2 out 28 bytes")
		r.arrive("n2", append([]byte{byte(crypto.Initiation)}, make([]byte, crypto.HandshakeLen-1)...))
		underlay("n2 in "+handshake, "n2 in "+handshake+" handshake")

		r.SetDetour(n2, true)
		r.node.relayDown.Store(true)
		r.send(a, udpOut)
		r.expect("wake", "drop handshake 1", "drop no_relay 1")
		underlay("n2 out " + udpOut + " no_relay")
		drops("in " + udpOut + " no_relay")
	}, withSessions)
}
