package discovery

import (
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"

	"github.com/gogo/protobuf/proto"
	"github.com/hashicorp/memberlist"
	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A dockerNode receives gossip like Docker's nodes before version 29. They
// distinguish new entries from updated ones, which package networkdb no longer
// reports.
type dockerNode struct {
	*memberlist.Memberlist
	mu    sync.Mutex
	heard []networkdb.TableEvent
}

func startDocker(t *testing.T, name string, keys []Key) *dockerNode {
	t.Helper()
	d := new(dockerNode)
	conf := memberlist.DefaultLANConfig()
	conf.Name, conf.BindAddr, conf.BindPort, conf.AdvertisePort = name, freshAddr().String(), DefaultPort, DefaultPort
	conf.Delegate, conf.Logger = d, slog.NewLogLogger(slog.DiscardHandler, 0)
	var err error
	if conf.Keyring, err = memberlist.NewKeyring([][]byte{keys[0].Key}, keys[0].Key); err != nil {
		t.Fatal(err)
	}
	if d.Memberlist, err = memberlist.Create(conf); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = d.Shutdown() })
	return d
}

func (*dockerNode) NodeMeta(int) []byte             { return nil }
func (*dockerNode) GetBroadcasts(int, int) [][]byte { return nil }
func (*dockerNode) LocalState(bool) []byte          { return nil }
func (*dockerNode) MergeRemoteState([]byte, bool)   {}

// NotifyMsg receives a message of gossip, which can contain several others.
func (d *dockerNode) NotifyMsg(b []byte) {
	var m networkdb.GossipMessage
	if proto.Unmarshal(b, &m) != nil {
		return
	}
	switch m.Type {
	case networkdb.MessageTypeCompound:
		var all networkdb.CompoundMessage
		if proto.Unmarshal(m.Data, &all) == nil {
			for _, one := range all.Messages {
				d.NotifyMsg(one.Payload)
			}
		}
	case networkdb.MessageTypeTableEvent:
		var ev networkdb.TableEvent
		if proto.Unmarshal(m.Data, &ev) == nil {
			d.mu.Lock()
			d.heard = append(d.heard, ev)
			d.mu.Unlock()
		}
	}
}

// enter announces that d is on a network.
func (d *dockerNode) enter(t *testing.T, id string) {
	t.Helper()
	ev, err := proto.Marshal(&networkdb.NetworkEvent{
		Type: networkdb.NetworkEventTypeJoin, LTime: 1, NodeName: d.LocalNode().Name, NetworkID: id,
	})
	if err != nil {
		t.Fatal(err)
	}
	msg, err := proto.Marshal(&networkdb.GossipMessage{Type: networkdb.MessageTypeNetworkEvent, Data: ev})
	if err != nil {
		t.Fatal(err)
	}
	for _, node := range d.Members() {
		if err := d.SendReliable(node, msg); node != d.LocalNode() && err != nil {
			t.Fatal(err)
		}
	}
}

// last returns the kind of the last message about a table's entry, and the number
// of messages.
func (d *dockerNode) last(table string) (kind networkdb.TableEvent_Type, times int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var newest networkdb.TableEvent
	seen := make(map[uint64]bool)
	for _, ev := range d.heard {
		if ev.TableName != table || seen[uint64(ev.LTime)] {
			continue
		}
		seen[uint64(ev.LTime)] = true
		if ev.LTime > newest.LTime {
			newest = ev
		}
	}
	return newest.Type, len(seen)
}

// Entries that are repeated for a new Docker node are sent as new ones: the node
// would treat an updated peer record as deleted, and ignore an updated name. The
// draining of an endpoint is sent as an update, as Docker does.
func TestRepeatedForDocker(t *testing.T) {
	t.Parallel()
	const id, ep = "net", "ep"
	routeLogs(slog.New(slog.DiscardHandler))
	ring, err := gossipKeys(testKeys(1, 2, 3))
	if err != nil {
		t.Fatal(err)
	}
	addr := freshAddr()
	g, err := startGossip(&Config{BindAddr: addr, AdvertiseAddr: addr, Port: DefaultPort, Log: slog.New(slog.DiscardHandler)}, directory.NewName(), ring)
	if err != nil {
		t.Fatal(err)
	}
	defer g.close()
	say := func(disabled bool) {
		t.Helper()
		e, err := newEntry(&directory.Endpoint{Name: "a", Addr: addr, MAC: encap.EndpointMAC(addr), VTEP: addr, Disabled: disabled}, 24)
		if err != nil {
			t.Fatal(err)
		}
		if !g.apply(map[string]map[string]entry{id: {ep: e}}) {
			t.Fatal("cannot publish an entry")
		}
	}
	say(false)
	docker := startDocker(t, "5cd547ec3efb", ring)
	if _, err := docker.Join([]string{fmt.Sprintf("%s:%d", addr, DefaultPort)}); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the Docker node is on the network", func() bool {
		docker.enter(t, id) // repeated until the other node has accepted it as a member
		g.repeatForNewcomers()
		return slices.Contains(g.networks[id].nodes, docker.LocalNode().Name)
	})
	for _, table := range []string{peerTable, endpointTable} {
		eventually.Within(2*testTimeout).True(t, "two repetitions", func() bool {
			g.repeatForNewcomers()
			kind, times := docker.last(table)
			if kind == networkdb.TableEventTypeUpdate {
				t.Fatalf("%s: entry was sent as an update", table)
			}
			return kind == networkdb.TableEventTypeCreate && times > 1
		})
	}
	say(true)
	eventually.True(t, "the endpoint drains", func() bool {
		kind, _ := docker.last(endpointTable)
		return kind == networkdb.TableEventTypeUpdate
	})
}
