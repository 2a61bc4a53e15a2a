package discovery

import (
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/encap"
)

// What the last run knew of a network survives a short run that does not join it.
func TestRememberedNetworkIsSavedForAWhile(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		n.saved.Networks = map[string]map[string]savedEndpoint{"later": {"ep": {}}}
		n.saved.Identities = map[string]map[string][]byte{"later": {"name": nil}}
		n.dirtyPeers = true
		for _, want := range []int{1, 0} {
			n.loop.saveNews()
			if s := n.savedPeers(); len(s.Networks["later"]) != want || len(s.Identities["later"]) != want {
				t.Errorf("after %v the file has %v", time.Since(n.loop.began), s)
			}
			time.Sleep(rememberedTTL + time.Second)
		}
	})
}

func TestRememberedRecordsAreUsedOnce(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		id, ep := testNet(2).ID, savedEndpoint{Peer: peerRecord(t, "10.12.0.9/16", "02:42:0a:0c:00:09", "127.2.0.1")}
		n.saved.Networks = map[string]map[string]savedEndpoint{id: {"ep": ep, "bad/id": ep}}
		n.saved.Identities = map[string]map[string][]byte{id: {n.other.name: n.other.entry(id), "bad/name": nil}}
		for _, want := range []int{1, 0} {
			n.join(2)
			if s, identities := n.Status(), n.store.Load(id).Identities; s.Remembered != want || len(identities) != want {
				t.Errorf("%+v and %v, want %d of each", s, identities, want)
			}
			n.LeaveNetwork(id)
		}
	})
}

func TestSavedAddresses(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		laptop := encap.NodeAddr("laptop")
		for _, nodes := range [][]Node{{{Addr: laptop}, {Addr: n.addr()}, {Addr: n.other.vtep}}, nil} { // alone it keeps them
			n.status.Nodes, n.dirtyPeers = nodes, true
			n.loop.saveNews()
			if got := n.savedPeers().Nodes; !slices.Equal(got, []string{n.other.vtep.String(), laptop.String()}) || n.loop.peersChanged() {
				t.Errorf("of %v the file has %v", nodes, got)
			}
		}
	})
}

func TestCleanStopLeavesNoName(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		n := startNodes(t, 1)[0]
		n.stop()
		if next, err := New(n.cfg, new(sessions)); err != nil || next.saved.Name != "" || next.firstRun || next.cfg.tableTime == 0 {
			t.Errorf("the next run begins with %+v, %v", next, err)
		}
	})
}

func TestGossipWithoutAStateDirectory(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var log testLog
		n := startNode(t, freshAddr(), os.DevNull, func(d *Discovery) { d.cfg.Log = slog.New(slog.NewTextHandler(&log, nil)) })
		n.SetKeys(testKeys(1))
		n.PublishRevocations([]crypto.Revocation{newTestSwarm(t).revocation("manager", "gone")})
		n.waitNodes(1)
		n.stop()
		for _, what := range []string{"gossip keys", "endpoints", "list of removed nodes"} {
			if !strings.Contains(log.String(), "cannot save the "+what) {
				t.Errorf("no warning about the %s: %s", what, log.String())
			}
		}
	})
}
