//go:build !race

package discovery

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A simSwarm is a manager and idle workers on a simNet, each with one endpoint on an encrypted network.
type simSwarm struct {
	t        *testing.T
	ctx      context.Context
	net      simNet
	ca       *testSwarm
	sessions sessions
	nodes    []*testNode
	running  sync.WaitGroup
}

// join starts the next node.
func (s *simSwarm) join() {
	i := len(s.nodes) + 1
	addr := netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})
	cfg := Config{
		BindAddr: encap.NodeAddr("no sockets"), AdvertiseAddr: addr,
		StateDir: s.t.TempDir(), Store: directory.NewStore(), Log: slog.New(slog.DiscardHandler),
	}
	d, err := New(cfg, new(sessions))
	s.check(err)
	d.cfg.listen, d.keys = s.net.listen, testKeys(1)[1:]
	n := &testNode{Discovery: d, t: s.t, cfg: cfg, store: cfg.Store}
	n.identify(s.ca, fmt.Sprint("node", i), &s.sessions)
	if i == 1 {
		s.check(n.PublishServices([]ServiceNames{}))
	} else {
		n.Join([]string{s.nodes[0].addr().String()})
	}
	n.joinSealed(0)
	ep := testEP(0, i)
	ep.Kind = directory.LoadBalancer
	s.check(n.AddEndpoint(testNet(0).ID, ep))
	s.nodes = append(s.nodes, n)
	s.running.Go(func() {
		if err := d.Run(s.ctx); err != nil {
			s.t.Error(err)
		}
	})
}

func (s *simSwarm) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// awaitAgreement returns how long it took until each node had the endpoints of all.
func (s *simSwarm) awaitAgreement() time.Duration {
	s.t.Helper()
	begin := time.Now()
	for slices.ContainsFunc(s.nodes, func(n *testNode) bool { return n.store.Load(testNet(0).ID).Endpoints.Len() < len(s.nodes) }) {
		if time.Since(begin) > 2*time.Minute {
			s.t.Fatalf("%d nodes do not agree", len(s.nodes))
		}
		time.Sleep(10 * time.Millisecond)
	}
	return time.Since(begin)
}

// cost returns the packets and bytes that were sent, and the snapshots that were made, for each node
// while f ran.
func (s *simSwarm) cost(f func()) (packets, bytes, snapshots float64) {
	versions := func() (sum uint64) {
		for _, n := range s.nodes {
			sum += n.store.Load(testNet(0).ID).Version
		}
		return sum
	}
	s.net.packets.Store(0)
	s.net.bytes.Store(0)
	before := versions()
	f()
	nodes := float64(len(s.nodes))
	return float64(s.net.packets.Load()) / nodes, float64(s.net.bytes.Load()) / nodes, float64(versions()-before) / nodes
}

const measuredJoins = 3

// A joinCost is the time until a new node is known everywhere, and what it costs each node.
type joinCost struct {
	took                      time.Duration
	packets, bytes, snapshots float64
}

// medianJoin measures joins for span each, and returns the one with the median packets. A single one
// may meet a repair.
func (s *simSwarm) medianJoin(span time.Duration) joinCost {
	joins := make([]joinCost, measuredJoins)
	for i := range joins {
		j := &joins[i]
		j.packets, j.bytes, j.snapshots = s.cost(func() {
			s.join()
			j.took = s.awaitAgreement()
			time.Sleep(span - j.took)
		})
	}
	slices.SortFunc(joins, func(a, b joinCost) int { return cmp.Compare(a.packets, b.packets) })
	return joins[measuredJoins/2]
}

// A join costs each node a few packets and snapshots, whatever the number of nodes.
func TestScale(t *testing.T) {
	sizes := []int{30}
	if tier.Soaking() {
		sizes = []int{30, 100, 200}
	}
	if more, err := strconv.Atoi(os.Getenv("OVND_SCALE")); err == nil {
		sizes = append(sizes, more)
	}
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.Background())
		s := &simSwarm{t: t, ctx: ctx, ca: newTestSwarm(t)}
		defer time.Sleep(time.Hour) // until all syncs have timed out
		defer s.running.Wait()
		defer cancel()
		defer s.net.ports.Clear() // or each node would hear of the leave of each
		for _, size := range sizes {
			for len(s.nodes) < size-measuredJoins {
				s.join()
				time.Sleep(200 * time.Millisecond)
			}
			s.awaitAgreement()
			time.Sleep(25 * time.Second)
			const span = 12 // seconds
			_, idleBytes, _ := s.cost(func() { time.Sleep(span * time.Second) })
			join := s.medianJoin(span * time.Second)
			runtime.GC()
			var mem runtime.MemStats
			runtime.ReadMemStats(&mem)
			t.Logf("%d nodes, for each: idle %.0f B/s, %d kB of heap; a join is everywhere after %v, with %.1f packets, %.0f B and %.1f snapshots in %d s",
				size, idleBytes/span, mem.HeapAlloc/uint64(size)/1000, join.took, join.packets, join.bytes, join.snapshots, span)
			if join.packets > 15 || join.snapshots > 4 {
				t.Error("a join is too expensive: want at most 15 packets and 4 snapshots")
			}
		}
	})
}
