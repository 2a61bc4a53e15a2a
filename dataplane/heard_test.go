package dataplane

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/crypto"
)

func TestProbesInsideVXLAN(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(withIdentity)
		r.connect()
		ping := wrapProbe(77, r.node.seal(0, []byte("ping")))
		r.arrive("n2", ping)
		r.expect("heard n2", "message ping from n2")
		r.arrive("n2", ping)
		r.expect("drop replayed 1")
		r.arrive("n2", ping[:len(ping)-1])
		r.arrive("n2", wrapProbe(77, r.node.seal(rigVNI, buildFrame(udpIn))))
		r.expect("drop bad_sealed 2")
		ping[plainPrefix+1]++
		r.arrive("n2", ping)
		r.expect("drop unknown_session 1")
	}, withSessions)
}

func TestOnlyDirectDatagramsAreHeard(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(withIdentity)
		r.connect()
		session := r.sessions.Peer("n2", crypto.Auto).Sending()
		for _, c := range []struct {
			from string
			kind byte
			want []string
		}{
			{"n7", relayedTransport, []string{"message hi via a relay"}},
			{"nat", byte(crypto.Transport), []string{"heard nat", "message hi from nat"}},
			{"nat", byte(crypto.Transport), []string{"message hi from nat"}},
			{"ext", byte(crypto.Transport), []string{"heard ext", "message hi from ext"}},
		} {
			b := r.node.seal(0, []byte("hi"))
			b[0] = c.kind
			r.after(time.Second).arrive(c.from, b)
			r.expect(c.want...)
			equal(t, "silence", session.Silence(), 0)
			equal(t, "address of the session", session.Addr(), n2)
		}
	}, withNAT)
}

func TestHeardAddressesAreLimited(t *testing.T) {
	index, p := new(sync.Map), new(path)
	hear := func(ports ...uint16) string {
		for _, port := range ports {
			p.heard.add(index, p, netip.AddrPortFrom(n2, port))
		}
		var known []uint16
		for from := range index.Range {
			known = append(known, from.(netip.AddrPort).Port())
		}
		slices.Sort(known)
		return fmt.Sprint(known)
	}
	equal(t, "the newest ports", hear(1, 2, 3, 1, 4, 5), "[1 3 4 5]")
	equal(t, "length of the list", len(p.heard.list), maxHeard)
	p.heard.forget(index, p)
	equal(t, "ports of a removed path", hear(6), "[]")
}
