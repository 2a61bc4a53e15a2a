package top

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
)

func TestRowsOfOtherNodes(t *testing.T) {
	reading := func(second int64) *types.Counters {
		node := func(name string, rate uint64) *types.Counters {
			traffic := types.Traffic{RxBytes: rate * uint64(second)}
			return &types.Counters{
				Time: time.Unix(second, 0), Hostname: name,
				Networks: []types.NetworkCounters{{ID: "net", Name: "net", Traffic: traffic, Wire: traffic}},
				Tasks:    []types.TaskCounters{{ID: name, Name: "web." + name + "\x1b", Traffic: traffic}},
			}
		}
		c := node("n1", 1)
		c.Tasks = nil
		c.Peers = []types.PeerCounters{{Hostname: "n2", IP: netip.MustParseAddr("192.0.2.2")}}
		c.Others = []types.NodeCounters{
			{NodeID: "2", Hostname: "n2", Counters: node("n2", 20)},
			{NodeID: "3", Hostname: "n3", Error: "it is down: start it"},
		}
		return c
	}
	list := rows(reading(1), reading(2))
	sortRows(list, "name")
	var got []string
	for _, r := range list {
		got = append(got, fmt.Sprint(r.name, " ", r.in))
	}
	want := []string{"n1 (this node) 1", "n2 192.0.2.2 20", "n3 (no figures: it is down) 0", "net 21", "web.n2? 20"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
