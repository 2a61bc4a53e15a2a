package cluster

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/cluster/spec"
)

func TestAwaited(t *testing.T) {
	node := func(id, label, seen string) *swarmapi.Node {
		return &swarmapi.Node{ID: id, Status: swarmapi.NodeStatus{Addr: seen}, Description: &swarmapi.NodeDescription{
			Engine: &swarmapi.EngineDescription{Labels: map[string]string{spec.LabelAddr: label}},
		}}
	}
	nodes := []*swarmapi.Node{
		node("present", "192.0.2.1", ""), node("its earlier ID", "192.0.2.1", ""), node("asleep", "192.0.2.2", ""),
		node("reached", "192.0.2.3", "127.0.0.1"), node("Docker", "", "192.0.2.4"), node("behind NAT", "192.168.1.2", ""),
		node("restored", "192.0.2.5", ""),
		{ID: "never seen"},
	}
	markRestored(nodes[6:], "manager")
	reached := []netip.Addr{encap.NodeAddr("behind NAT")}
	for _, addr := range []string{"192.0.2.1", "192.0.2.3", "192.0.2.4"} {
		reached = append(reached, netip.MustParseAddr(addr))
	}
	var got []string
	for _, n := range awaited(nodes, func(n *swarmapi.Node) bool { return n.ID == "present" }, reached) {
		got = append(got, n.ID)
	}
	if want := []string{"reached", "Docker", "behind NAT", "restored"}; !slices.Equal(got, want) {
		t.Errorf("the keys wait for %q, want %q", got, want)
	}
}

// A replacement waits until the regular rotation, unless a user forces it. The next one waits again.
func TestReplacementWaits(t *testing.T) {
	s, _ := keyStore(t)
	change(t, s, func(tx store.Tx) error {
		return store.CreateExtension(tx, &swarmapi.Extension{ID: "e", Annotations: swarmapi.Annotations{Name: keysKind}})
	})
	var k keyRotator
	now := time.Now()
	for _, c := range []struct {
		request   string
		lasts     time.Duration
		rotations int
	}{{requestPrefix + "gone", 11 * time.Hour, 0}, {"", 2 * time.Hour, 1}, {forcedRequest, time.Hour, ringSize}, {requestPrefix + "next", time.Hour, 0}} {
		if c.request != "" {
			change(t, s, func(tx store.Tx) error {
				return store.CreateResource(tx, &swarmapi.Resource{ID: "r", Kind: keysKind, Annotations: swarmapi.Annotations{Name: c.request}})
			})
		}
		rotations := 0
		for end := now.Add(c.lasts); now.Before(end); now = now.Add(time.Minute) {
			rotated, err := k.look(s, nil, now, func() bool { return true })
			if err != nil {
				t.Fatal(err)
			}
			if rotated {
				rotations++
			}
		}
		if rotations != c.rotations {
			t.Errorf("%d rotations in %+v", rotations, c)
		}
	}
}
