package dataplane_test

import (
	"errors"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/lab"
)

// sourceRules let a port open anything, and decide about inbound flows by their source.
type sourceRules struct {
	verdicts sync.Map // by netip.Addr; missing: Deny
	open     []firewall.Flow
}

func (r *sourceRules) Decide(q firewall.Query) firewall.Verdict {
	if !q.Inbound {
		return firewall.Allow
	}
	v, _ := r.verdicts.LoadOrStore(q.Remote.Addr(), firewall.Deny)
	return v.(firewall.Verdict)
}

func (r *sourceRules) Connections() []firewall.Flow { return r.open }

func (g *guest) protect(r *sourceRules, allowed ...*guest) {
	for _, client := range allowed {
		r.verdicts.Store(client.a, firewall.Allow)
	}
	g.w.nodes[g.node].SetRules(g.w.snap.ID, g.a, r)
}

// flowOf returns the flow of a client's connection as its server sees it, or as the client does.
func flowOf(c net.Conn, inbound bool) firewall.Flow {
	local, remote := netip.MustParseAddrPort(c.LocalAddr().String()), netip.MustParseAddrPort(c.RemoteAddr().String())
	if inbound {
		local, remote = remote, local
	}
	return firewall.Flow{Protocol: encap.ProtocolTCP, Local: local, Remote: remote, Inbound: inbound}
}

func wantReset(t *testing.T, c net.Conn) {
	t.Helper()
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("forbidden connection from %s: %v, want a reset", c.LocalAddr(), err)
	}
}

// Rules hold for clients on both nodes, by address and by VIP, for TCP, UDP, fragments and ICMP. A denial is
// an error at once, and a drop in the ledger.
func TestRules(t *testing.T) {
	for _, encrypted := range []bool{false, true} {
		w := newVIPWorld(t, encrypted)
		db, farAPI, nearAPI, farWeb, nearWeb := w.guest(1, 1), w.guest(0, 2), w.guest(1, 3), w.guest(0, 4), w.guest(1, 5)
		db.serves()
		db.listen(80)
		farWeb.listen(80)
		db.protect(new(sourceRules), farAPI, nearAPI)
		for _, way := range []struct {
			api, web *guest
			to       netip.Addr
		}{{farAPI, farWeb, db.a}, {nearAPI, nearWeb, db.a}, {farAPI, farWeb, webVIP}} {
			greeted(t, way.api.mustDial("tcp", 0, at(way.to, 80)))
			asked(t, way.api.mustDial("udp", 0, at(way.to, 80)), 5000)
			if _, err := way.web.dial("tcp", 0, at(way.to, 80)); !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("TCP from %s to %s: %v, want a refusal", way.web.a, way.to, err)
			}
		}
		for _, web := range []*guest{farWeb, nearWeb} {
			c := web.mustDial("udp", 0, at(db.a, 80))
			c.Write(noise(5000, 1))
			if _, err := c.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("UDP from %s: %v, want a refusal", web.a, err)
			}
			if err := ping(t, web.Host, db.a.String(), lab.Ping{}, 100*time.Millisecond); err == nil {
				t.Errorf("%s pings the server", web.a)
			}
		}
		greeted(t, db.mustDial("tcp", 0, at(farWeb.a, 80)))
		asked(t, db.mustDial("udp", 0, at(farWeb.a, 80)), 5000)
		db.reaches(farWeb.a)
		w.until("the drops are counted", func() bool { return drops(w.nodes[1])[dataplane.DropDenied.String()] >= 3+2*4 })
	}
}

// New and changed rules reset the silent connections that they forbid, and leave the others.
func TestRulesEndConnections(t *testing.T) {
	w := newVIPWorld(t, false)
	db, api, web := w.guest(0, 1), w.guest(0, 2), w.guest(1, 3)
	web.serves()
	db.listen(50051) // among the ports of clients
	web.listen(80)
	fromAPI, fromWeb := api.mustDial("tcp", 0, at(db.a, 50051)), web.mustDial("tcp", 0, at(db.a, 50051))
	own, ownByVIP := db.mustDial("tcp", 70, at(web.a, 80)), db.mustDial("tcp", 0, at(webVIP, 80))
	for _, c := range []net.Conn{fromAPI, fromWeb, own, ownByVIP} {
		greeted(t, c)
	}
	rules := &sourceRules{open: []firewall.Flow{flowOf(fromAPI, true), flowOf(fromWeb, true), flowOf(own, false)}}
	db.protect(rules, api)
	wantReset(t, fromWeb)
	for _, c := range []net.Conn{fromAPI, own, ownByVIP} {
		echoes(t, c, "still open")
	}

	datagrams := api.mustDial("udp", 0, at(db.a, 50051))
	asked(t, datagrams, 10)
	rules.verdicts.Store(api.a, firewall.Deny)
	w.nodes[0].ReviewFlows()
	wantReset(t, fromAPI)
	w.until("UDP is refused", func() bool {
		datagrams.Write([]byte{1})
		_, err := datagrams.Read(make([]byte, 100))
		return errors.Is(err, unix.ECONNREFUSED)
	})

	w.nodes[0].SetRules(w.snap.ID, db.a, nil)
	greeted(t, web.mustDial("tcp", 0, at(db.a, 50051)))
}

// An idle client learns of the end even if the network loses resets.
func TestRulesRepeatResets(t *testing.T) {
	w := newVIPWorld(t, false)
	db, web := w.guest(0, 1), w.guest(1, 3)
	db.listen(80)
	c := web.mustDial("tcp", 0, at(db.a, 80))
	greeted(t, c)
	c.(*net.TCPConn).SetKeepAlive(false)
	raw, _ := c.(*net.TCPConn).SyscallConn()
	raw.Control(func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 1) }) // a later ACK would get a reset
	asked(t, web.mustDial("udp", 0, at(db.a, 80)), 10)                                                    // so that one has arrived
	web.protect(new(sourceRules))                                                                         // which drops the reset
	db.protect(&sourceRules{open: []firewall.Flow{flowOf(c, true)}})
	w.until("two resets are lost", func() bool { return drops(w.nodes[1])[dataplane.DropDenied.String()] > 1 })
	w.nodes[1].SetRules(w.snap.ID, web.a, nil)
	wantReset(t, c)
}

// The first datagram of a source that the rules do not know yet waits for them.
func TestRulesHoldUnknownSource(t *testing.T) {
	w := newVIPWorld(t, false)
	db, api := w.guest(1, 1), w.guest(0, 2)
	db.listen(80)
	rules := new(sourceRules)
	rules.verdicts.Store(api.a, firewall.Unknown)
	db.protect(rules)
	c := api.mustDial("udp", 0, at(db.a, 80))
	c.Write([]byte("lost"))
	w.until("the datagram has waited in vain", func() bool { return drops(w.nodes[1])[dataplane.DropUnknownSource.String()] == 1 })

	c.Write([]byte("first"))
	w.until("the datagram waits", func() bool { return w.nodes[1].Stats().Total.Held == 1 })
	rules.verdicts.Store(api.a, firewall.Allow)
	w.nodes[1].ReviewFlows()
	if _, err := c.Read(make([]byte, 100)); err != nil {
		t.Error(err)
	}
}

// Rules for an address apply to a port that is added later, from its first packet.
func TestRulesBeforePort(t *testing.T) {
	w := newVIPWorld(t, false)
	web := w.guest(0, 2)
	w.nodes[1].SetRules(w.snap.ID, netip.MustParseAddr("10.0.0.1"), new(sourceRules))
	w.guests = nil // the new one would wait for answers over IPv6, which rules drop
	db := w.guest(1, 1)
	db.listen(80)
	if _, err := web.dial("tcp", 0, at(db.a, 80)); !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("%v, want a refusal", err)
	}
}
