package crypto

import (
	"crypto/x509"
	"testing"
	"time"
	"unsafe"
)

// setBack returns t as time.Now would after the wall clock was set back: the
// monotonic reading stays the same. Package time has no function for that.
func setBack(t time.Time, by time.Duration) time.Time {
	const shift = 30 // position of the seconds in the first word of a time.Time with a monotonic reading
	*(*uint64)(unsafe.Pointer(&t)) -= uint64(by/time.Second) << shift
	return t
}

// TestClockSetBack sets the wall clock of a running node back by hours, to a time
// before all certificates. Sessions continue and are renewed.
func TestClockSetBack(t *testing.T) {
	s := newSim(t, "a", "b")
	if back := setBack(s.now, time.Hour); back.Sub(s.now) != 0 || s.now.Round(0).Sub(back.Round(0)) != time.Hour {
		t.Fatal("the layout of time.Time has changed")
	}
	a := s.nodes[0]
	by := time.Duration(0)
	a.engine.clock = func() time.Time { return setBack(s.now, by) }
	s.meet()
	s.connected(Auto)
	by = 10 * time.Hour
	f := &traffic{sim: s}
	f.run(3*rejectAfter, time.Second)
	f.check(t)
	// The node still accepts revocations.
	removal, err := SignRevocation(s.ca.credentials(t, "m", roleManager), "b", s.now)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := removal.Verify(testCluster, a.cred.Roots, a.engine.clock().Round(0)); err == nil {
		t.Error("the manager's certificate is already valid at this time: the test proves nothing")
	}
	if _, err := removal.Verify(testCluster, a.cred.Roots, a.engine.Today()); err != nil {
		t.Error(err)
	}
	if n := a.refusals(RefusedIdentity); n > 0 {
		t.Errorf("%d certificates refused, want none", n)
	}
}

// TestClockSetRight starts a node with a wall clock that is years ahead, and
// corrects it while the node runs. From then on the node and the others accept each
// other.
func TestClockSetRight(t *testing.T) {
	s := newSim(t, "a", "b")
	a := s.nodes[0]
	ahead := 2 * 365 * 24 * time.Hour
	a.engine.clock = func() time.Time { return setBack(s.now, -ahead) }
	a.engine.gate.init(a.engine.clock())
	s.meet()
	s.run(10 * time.Second)
	if a.refusals(RefusedIdentity) == 0 {
		t.Fatal("certificates are still valid after this time: the test proves nothing")
	}
	a.engine.clock = func() time.Time { return s.now }
	s.until(10*time.Second, "a session", func() bool { return a.sending(s.nodes[1]) != nil })
}

// TestClockSetRightByDays is like TestClockSetRight, but only the peer's certificate seems expired.
func TestClockSetRightByDays(t *testing.T) {
	const day = 24 * time.Hour
	s := newSim(t, "a", "b")
	a, b := s.nodes[0], s.nodes[1]
	b.cred = s.ca.credentials(t, "b", roleWorker, func(c *x509.Certificate) { c.NotAfter = s.now.Add(30 * day) })
	b.start()
	a.engine.clock = func() time.Time { return setBack(s.now, -40*day) }
	a.engine.gate.init(a.engine.clock())
	s.meet()
	s.run(10 * time.Second)
	if a.sending(b) != nil {
		t.Fatal("an expired certificate was accepted")
	}
	a.engine.clock = func() time.Time { return s.now }
	s.until(10*time.Second, "a session", func() bool { return a.sending(b) != nil })
}

// TestSuspended suspends a node for an hour, in which its monotonic clock does not
// advance. The other node has dropped it by then. Both find each other again.
func TestSuspended(t *testing.T) {
	s := newSim(t, "a", "b")
	a, b := s.nodes[0], s.nodes[1]
	s.meet()
	s.connected(Auto)
	s.run(time.Second)
	a.addr, b.addr = b.addr, a.addr // no datagrams arrive
	s.nodes = s.nodes[1:]           // a does not run
	asleep := time.Hour
	s.run(asleep)
	s.nodes = append(s.nodes, a)
	a.addr, b.addr = b.addr, a.addr
	a.skew, a.wake = -asleep, s.now
	s.until(silenceTimeout, "packets both ways", func() bool {
		a.send(b, Auto, "awake")
		b.send(a, Auto, "seen")
		return b.got["awake"] > 0 && a.got["seen"] > 0
	})
}
