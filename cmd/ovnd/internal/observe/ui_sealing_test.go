package observe

import (
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/ui"
)

// mixedSwarm returns a manager m, a node lan beside it, a node far with which both seal, a node mute that has not
// answered, and a node of Docker.
func mixedSwarm() *ui.State {
	peer := func(id, packets string) types.PeerCounters { return types.PeerCounters{NodeID: id, Packets: packets} }
	st := &ui.State{Manager: true, Counters: types.Counters{
		NodeID: "m",
		Peers: []types.PeerCounters{
			peer("lan", types.PacketsMixed), peer("far", types.PacketsSealed), peer("mute", types.PacketsSealed),
			{IP: netip.MustParseAddr("192.0.2.9"), Packets: types.PacketsClear},
		},
		Guests: &types.GuestCounters{Connected: []types.Guest{{Name: "laptop", Networks: []string{"plain"}}}},
		Others: []types.NodeCounters{
			{NodeID: "lan", Counters: &types.Counters{Peers: []types.PeerCounters{peer("m", types.PacketsMixed), peer("far", types.PacketsSealed)}}},
			{NodeID: "far", Counters: &types.Counters{
				Peers: []types.PeerCounters{peer("m", types.PacketsSealed), peer("lan", types.PacketsSealed)},
				Tasks: []types.TaskCounters{{Name: "job"}},
			}},
			{NodeID: "mute"},
		},
	}}
	st.Nodes = []ui.Node{{ID: "m", Name: "m", Role: "leader"}, {ID: "docker", IP: "192.0.2.9", Role: "worker"}}
	service := func(name string, networks []string, nodes ...string) {
		st.Services = append(st.Services, ui.Service{ID: name, Name: name, Networks: networks})
		for _, node := range nodes {
			st.Tasks = append(st.Tasks, ui.Task{ServiceID: name, NodeID: node})
		}
	}
	plain, both := []string{"plain"}, []string{"plain", "encrypted"}
	for _, node := range []string{"m", "lan", "far", "mute", "docker"} {
		service("on_"+node, plain, node)
	}
	service("api", both, "m")
	service("both", both, "lan")
	service("vault", []string{"encrypted"}, "lan", "mute")
	service("spread", plain, "lan", "far")
	service("stopped", plain)
	service("replaced", plain, "lan")
	return st
}

func TestSealingOfFlows(t *testing.T) {
	facts := swarmFacts{encrypted: map[string]bool{"encrypted": true}, onGuests: []string{"replaced"}, complete: true}
	sealing := sealingOfFlows(mixedSwarm(), facts, true)
	for _, c := range []struct{ from, to, want string }{
		{"api", "on_m", ui.SealingLocal},
		{"api", "on_far", types.PacketsSealed},
		{"api", "vault", types.PacketsSealed},
		{"api", "on_lan", types.PacketsClear},
		{"api", "on_docker", types.PacketsClear},
		{"api", "both", types.PacketsMixed},
		{"api", "spread", types.PacketsMixed},
		{"api", "on_mute", ui.SealingUnknown},
		{"api", "stopped", ui.SealingUnknown},
		{"removed", "api", ui.SealingUnknown},
		{"api", "example.com", ui.SealingOutside},
		{"198.51.100.7", "vault", ui.SealingOutside},
		{"guest:laptop", "on_m", types.PacketsSealed},
		{"guest:laptop", "on_lan", types.PacketsMixed},
		{"guest:gone", "on_far", types.PacketsSealed},
		{"container:job", "api", types.PacketsSealed},
		{"container:ended", "api", ui.SealingUnknown},
		{"node:m", "both", types.PacketsMixed},
		{"on_lan", "replaced", types.PacketsMixed},
	} {
		f := flowBetween(c.from, c.to, time.Time{})
		if got := sealing(&f); got != c.want {
			t.Errorf("%s to %s: %s, want %s", c.from, c.to, got, c.want)
		}
	}
}

// Without the list of tasks, a way is sealed only if it has an end on this node, which seals with all its peers.
func TestSealingOnWorker(t *testing.T) {
	f := flowBetween("web", "db", time.Time{})
	for _, c := range []struct {
		packets string
		foreign bool
		want    string
	}{
		{types.PacketsSealed, false, types.PacketsSealed},
		{types.PacketsSealed, true, ui.SealingUnknown},
		{types.PacketsMixed, false, ui.SealingUnknown},
		{"", false, ui.SealingUnknown},
	} {
		st := &ui.State{Counters: types.Counters{Peers: []types.PeerCounters{{Packets: types.PacketsSealed}, {Packets: c.packets}}}}
		if got := sealingOfFlows(st, swarmFacts{}, c.foreign)(&f); got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
