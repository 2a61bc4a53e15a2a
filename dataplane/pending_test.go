package dataplane

import (
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Each kind of waiting packet is dropped and counted when its time is over, or when its network goes.
func TestWaitingPacketsEnd(t *testing.T) {
	sealAll := func(_ *rig, cfg *Config) { cfg.Seal = directory.SealAll }
	for name, c := range map[string]struct {
		hold          func(*rig, *Port)
		late, removed string
	}{
		"for a key":     {func(r *rig, a *Port) { r.send(a, udpOut) }, "no_session", "no_network"},
		"for a session": {func(r *rig, a *Port) { r.change(withIdentity); r.send(a, udpOut) }, "no_session", "no_session"},
		"for its VTEP":  {func(r *rig, _ *Port) { r.receive("n7", "SYN 10.0.0.70:1000 > 10.0.0.2:80") }, "unknown_vtep", "no_network"},
		"for its destination": {func(r *rig, a *Port) {
			r.change(func(s *directory.Snapshot) { s.YoungUntil = time.Now().Add(time.Hour) })
			r.send(a, "udp 10.0.0.2:1000 > 10.0.0.70:80")
		}, "no_endpoint", "no_network"},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(t *testing.T, r *rig) {
				drops := func() string {
					return strings.Join(slices.DeleteFunc(r.collect(), func(e string) bool { return !strings.HasPrefix(e, "drop") }), ", ")
				}
				a := r.port("a", "10.0.0.2", PortConfig{})
				c.hold(r, a)
				r.after(claimTimeout - 1)
				equal(t, "at first", drops(), "")
				r.after(sessionTimeout)
				equal(t, "later", drops(), "drop "+c.late+" 1")
				c.hold(r, a)
				r.RemoveNetwork("net")
				equal(t, "without the network", drops(), "drop "+c.removed+" 1")
			}, withSessions, sealAll)
		})
	}
}

func TestPacketsLeaveWithKeyAndSession(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		a := r.port("a", "10.0.0.2", PortConfig{})
		r.send(a, udpOut)
		b := r.stack("b", "10.0.0.3", StackPortConfig{})
		r.send(b, times(maxPendingFrames, "udp 10.0.0.3:1000 > 10.0.0.20:80")...)
		b.Close()
		r.expect("drop hold_full 1", "drop no_session 255")
		r.change(withIdentity)
		r.expect("wake", "n2: initiation")
		r.arrive("n2", <-r.node.handshakes)
		r.expect("n2: sealed " + udpOut)
	}, withSessions, func(_ *rig, cfg *Config) { cfg.Seal = directory.SealAll })
}

func TestRemovedNetworkLeavesSharedQueue(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(withEncryption)
		other := *r.snap
		other.ID, other.VNI = "other", rigVNI+1
		r.SetNetwork(&other)
		r.send(r.port("a", "10.0.0.2", PortConfig{}), udpOut)
		r.send(r.port("b", "10.0.0.2", PortConfig{NetworkID: "other"}), udpOut, udpOut)
		r.RemoveNetwork("other")
		r.expect("wake", "n2: initiation", "drop no_network 2")
		r.arrive("n2", <-r.node.handshakes)
		r.expect("n2: sealed " + udpOut)
	}, withSessions)
}

func TestStrangersPacketsWaitForGossip(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const syn, group = "SYN 10.0.0.70:1000 > 10.0.0.2:80", "udp 10.0.0.70:1000 > 224.0.0.251:5353"
		r.change(func(s *directory.Snapshot) { s.Multicast = true })
		r.port("a", "10.0.0.2", PortConfig{})
		tap := r.tap(TapConfig{})
		r.receive("n7", syn, group, "igmp 10.0.0.70 > 224.0.0.22")
		r.change(func(s *directory.Snapshot) { s.Peers[n7] = "ovnd7" })
		r.expect()
		r.announce("10.0.0.70", directory.Endpoint{VTEP: n7})
		r.expect("a: "+syn, "a: "+group)
		tap("a in "+syn, "a in "+group)

		r.receive("ext", "ask 10.0.0.80 > 10.0.0.2", "SYN 10.9.0.80:1000 > 10.0.0.2:80")
		equal(t, "mark congestion", unix.SetsockoptInt(r.wires["ext"], unix.SOL_IP, unix.IP_TOS, int(encap.ECNCE)), nil)
		r.receive("ext", "SYN 10.0.0.80:1000 > 10.0.0.2:80")
		r.expect("drop unknown_vtep 3")
	})
}

func TestPendingBytesAreReturned(t *testing.T) {
	var q pendingSession
	f := sessionFrame{account: new(account), frame: make([]byte, maxPendingBytes/2+1)}
	for range 2 {
		equal(t, "the first frame fits", q.add(f), true)
		equal(t, "the second frame fits", q.add(f), false)
		q.take(func(*sessionFrame) bool { return true })
	}
	q.close()
	equal(t, "a closed queue takes a frame", q.add(f), false)
}
