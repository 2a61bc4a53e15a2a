//go:build !race

// These tests run the real libraries on an in-memory network, in synctest's virtual time. That
// crashes under the race detector before Go 1.27; package discovery's tests run there.

package netdb

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"
	"github.com/sirupsen/logrus"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

const (
	testNetwork, testTable = "net", "table"
	latency                = 10 * time.Millisecond
)

func TestMain(m *testing.M) {
	logrus.SetOutput(io.Discard)
	os.Exit(m.Run())
}

// A sim is a cluster on an in-memory network.
type sim struct {
	t     *testing.T
	nodes []*simNode
	hosts sync.Map // *simNode by address

	packets, dials atomic.Int64
}

// A simNode is a node and its transport.
type simNode struct {
	sim  *sim
	name string
	addr netip.AddrPort
	db   *DB                  // nil: a legacy node
	lib  *networkdb.NetworkDB // of any node

	in      chan *memberlist.Packet
	streams chan net.Conn
	cutOff  atomic.Bool
	lossy   atomic.Bool // it receives no packets that are larger than a probe

	slowStreams atomic.Bool  // its connections take a second for more than slowStream bytes
	noUDP       atomic.Bool  // it receives no packets
	noDial      atomic.Bool  // it opens no connections
	asleepUntil atomic.Int64 // Unix time until which its packets block

	rtt      atomic.Int64 // of its last probe
	copies   atomic.Int64 // packets for it with the key "key"
	shutDown atomic.Bool
}

func simulate(t *testing.T, f func(*sim)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &sim{t: t}
		defer s.close()
		f(s)
	})
}

func (s *sim) close() {
	var closing sync.WaitGroup
	for _, n := range s.nodes {
		n.cutOff.Store(true)
		if n.shutDown.Load() {
			continue
		}
		if n.db != nil {
			closing.Go(n.db.Close)
		} else {
			closing.Go(n.lib.Close)
		}
	}
	closing.Wait()
	time.Sleep(time.Hour) // until all syncs have timed out
	for _, n := range s.nodes {
		if !n.shutDown.Load() || n.db != nil && len(n.db.syncSlots)+len(n.db.reconnectSlots) > 0 {
			s.t.Errorf("%s keeps its transport or a slot", n.name)
		}
	}
}

// start starts a node, which joins the first one and the network, and has an entry under its name.
func (s *sim) start(legacy bool) *simNode {
	s.t.Helper()
	n := s.open(legacy)
	s.join(n)
	return n
}

// open starts a node that is alone.
func (s *sim) open(legacy bool) *simNode {
	s.t.Helper()
	return s.openAt(netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, byte(len(s.nodes) + 1)}), 7946), legacy)
}

func (s *sim) openAt(addr netip.AddrPort, legacy bool) *simNode {
	s.t.Helper()
	n := &simNode{
		sim: s, name: fmt.Sprint("node", len(s.nodes)+1), addr: addr,
		in: make(chan *memberlist.Packet, 1024), streams: make(chan net.Conn, 1024),
	}
	s.hosts.Store(n.addr.String(), n)
	conf := networkdb.DefaultConfig()
	conf.NodeID, conf.BindPort = n.name, int(n.addr.Port())
	var err error
	if legacy {
		s.check(setTransport(conf, n))
		n.lib, err = networkdb.New(conf)
		s.check(err)
	} else {
		n.db, err = Open(Config{
			NetworkDB: conf, Transport: n, Tables: []string{testTable}, Log: slog.New(slog.DiscardHandler),
			RoundTrip: func(_ netip.Addr, rtt time.Duration) { n.rtt.Store(int64(rtt)) },
		})
		s.check(err)
		n.lib = n.db.NetworkDB
	}
	s.nodes = append(s.nodes, n)
	return n
}

func (s *sim) join(n *simNode) {
	s.t.Helper()
	var db interface {
		Join([]string) error
		JoinNetwork(string) error
		CreateEntry(table, id, key string, value []byte) error
	} = n.lib
	if n.db != nil {
		db = n.db
	}
	if n != s.nodes[0] {
		s.check(db.Join([]string{s.nodes[0].addr.String()}))
	}
	s.check(db.JoinNetwork(testNetwork))
	s.check(db.CreateEntry(testTable, testNetwork, n.name, []byte("x")))
}

// grow starts count nodes, and waits until all agree and gossip has ended.
func (s *sim) grow(count int, legacy bool) {
	s.t.Helper()
	for range count {
		s.start(legacy)
		time.Sleep(time.Second)
	}
	s.await(2*time.Minute, "all entries everywhere", s.complete)
	time.Sleep(10 * time.Second)
}

func (s *sim) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// await returns how long it took until cond held.
func (s *sim) await(limit time.Duration, what string, cond func() bool) time.Duration {
	s.t.Helper()
	begin := time.Now()
	eventually.Within(limit).True(s.t, what, cond)
	return time.Since(begin)
}

// all reports whether cond holds for all nodes that are not cut off.
func (s *sim) all(cond func(*simNode) bool) bool {
	return !slices.ContainsFunc(s.nodes, func(n *simNode) bool { return !n.cutOff.Load() && !cond(n) })
}

// complete reports whether each node has the entry of each.
func (s *sim) complete() bool {
	return s.all(func(n *simNode) bool { return s.all(func(o *simNode) bool { return n.has(o.name) }) })
}

func (n *simNode) has(key string) bool {
	_, err := n.lib.GetEntry(testTable, testNetwork, key)
	return err == nil
}

// reach returns the node at addr, nil if either node is cut off.
func (n *simNode) reach(addr string) *simNode {
	to, _ := n.sim.hosts.Load(addr)
	if to, ok := to.(*simNode); ok && !to.cutOff.Load() && !n.cutOff.Load() {
		return to
	}
	return nil
}

func (n *simNode) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return n.addr.Addr().AsSlice(), int(n.addr.Port()), nil
}

func (n *simNode) PacketCh() <-chan *memberlist.Packet { return n.in }
func (n *simNode) StreamCh() <-chan net.Conn           { return n.streams }
func (n *simNode) Shutdown() error                     { n.shutDown.Store(true); return nil }

func (n *simNode) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return n.WriteTo(b, a.Addr)
}

func (n *simNode) WriteTo(b []byte, addr string) (time.Time, error) {
	const maxProbe = 200
	n.sim.packets.Add(1)
	time.Sleep(time.Until(time.Unix(n.asleepUntil.Load(), 0)))
	if to := n.reach(addr); to != nil && !to.noUDP.Load() && (len(b) <= maxProbe || !to.lossy.Load()) {
		b = slices.Clone(b)
		if bytes.Contains(b, []byte("\x03key")) {
			to.copies.Add(1)
		}
		time.AfterFunc(latency, func() {
			select {
			case to.in <- &memberlist.Packet{Buf: b, From: net.UDPAddrFromAddrPort(n.addr), Timestamp: time.Now()}:
			default:
			}
		})
	}
	return time.Now(), nil
}

func (n *simNode) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return n.DialTimeout(a.Addr, timeout)
}

func (n *simNode) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	n.sim.dials.Add(1)
	to := n.reach(addr)
	if to == nil || n.noDial.Load() {
		time.Sleep(timeout)
		return nil, errors.New("timeout")
	}
	time.Sleep(2 * latency)
	ours, theirs := net.Pipe()
	ours.SetDeadline(time.Now().Add(time.Minute)) // the other node may stop before it accepts
	to.streams <- theirs
	if n.slowStreams.Load() {
		return slowConn{ours}, nil
	}
	return ours, nil
}

const slowStream = 1000

// A slowConn delays large writes.
type slowConn struct{ net.Conn }

func (c slowConn) Write(b []byte) (int, error) {
	if len(b) > slowStream {
		time.Sleep(time.Second)
	}
	return c.Conn.Write(b)
}

// clearSignal takes the signal from a channel, if it has one.
func clearSignal(ch <-chan struct{}) {
	select {
	case <-ch:
	default:
	}
}

// local returns the node as memberlist describes it.
func (n *simNode) local() memberlist.Node { return *n.db.lib.members.LocalNode() }

// dialsDuring returns the number of connections that are opened within half a second from a call of f.
func (s *sim) dialsDuring(f func()) int64 {
	before := s.dials.Load()
	f()
	time.Sleep(500 * time.Millisecond)
	return s.dials.Load() - before
}
