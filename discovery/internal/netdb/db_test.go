//go:build !race

package netdb

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"
)

// Each change reaches the other node at once, is signalled at both, and ends in new digests that are equal.
func TestChangesSpreadAtOnce(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		a, b := s.nodes[0].db, s.nodes[1].db
		for i, change := range []func() error{
			func() error { return a.CreateEntry(testTable, testNetwork, "key", []byte("1")) },
			func() error { return a.UpdateEntry(testTable, testNetwork, "key", []byte("2")) },
			func() error { return a.DeleteEntry(testTable, testNetwork, "key") },
			func() error { return a.JoinNetwork("other") },
			func() error { return a.LeaveNetwork("other") },
			func() error { return s.open(false).db.Join([]string{s.nodes[0].addr.String()}) },
			func() error { go s.nodes[2].db.Close(); return nil },
		} {
			before := a.currentDigests().marshal()
			clearSignal(a.Changes())
			clearSignal(b.Changes())
			s.check(change())
			limit := 500 * time.Millisecond
			if len(s.nodes) > 2 {
				limit = 10 * time.Second // a round may miss a node
			} else if a.currentDigests() != nil {
				s.t.Errorf("change %d leaves the digests valid", i)
			}
			s.await(limit, fmt.Sprint("the signals of change ", i), func() bool { return len(a.Changes())+len(b.Changes()) == 2 })
			time.Sleep(20*time.Second + 100*time.Millisecond)
			if now := a.currentDigests().marshal(); now == nil || bytes.Equal(now, before) || !bytes.Equal(now, b.currentDigests().marshal()) {
				s.t.Errorf("change %d: the digests were %x, and are %v and %v", i, before, a.currentDigests(), b.currentDigests())
			}
		}
		if rtt := time.Duration(s.nodes[0].rtt.Load()); rtt != 2*latency || len(a.failedNodes()) > 0 || a.isJoined("other") || len(a.takeNews()) > 0 {
			s.t.Errorf("round trip %v, failed nodes %v, on the network that it has left: %t", rtt, a.failedNodes(), a.isJoined("other"))
		}
	})
}

func TestFailedOpenClosesTransport(t *testing.T) {
	n, conf := new(simNode), networkdb.DefaultConfig()
	conf.Keys = [][]byte{[]byte("short")}
	if _, err := Open(Config{NetworkDB: conf, Transport: n}); err == nil || !n.shutDown.Load() {
		t.Errorf("error %v; the transport is closed: %t", err, n.shutDown.Load())
	}
}

func TestMalformedMessagesAreIgnored(t *testing.T) {
	simulate(t, func(s *sim) {
		n := s.start(false)
		d, before := n.db.lib.config.Delegate, n.db.TableTime()
		d.NotifyMsg([]byte(introductionMark + "\xff"))
		d.NotifyMsg(encodeMessage(networkdb.MessageTypeBulkSync, &networkdb.BulkSyncMessage{Payload: []byte{0xff}}))
		d.MergeRemoteState([]byte{0xff}, false)
		if len(n.db.Reports()) > 0 || n.db.TableTime() != before || !n.has(n.name) {
			s.t.Error("the state has changed")
		}
	})
}

func TestTombstonesAreReaped(t *testing.T) {
	simulate(t, func(s *sim) {
		n := s.start(false)
		s.check(n.db.DeleteEntry(testTable, testNetwork, n.name))
		time.Sleep(nodeReapPeriod + time.Minute)
		n.db.WalkTable(testTable, func(_, key string, _ []byte, _ bool) bool {
			s.t.Errorf("%s is left", key)
			return false
		})
	})
}
