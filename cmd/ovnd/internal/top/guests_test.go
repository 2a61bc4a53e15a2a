package top

import (
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
)

// A manager shows the rates of its guests, and a guest those of its link.
func TestGuestRows(t *testing.T) {
	start := time.Now()
	reading := func(second int, manager bool) *types.Counters {
		n := uint64(second)
		link := &types.GuestLink{Path: "udp", RxBytes: 300 * n, TxBytes: 100 * n, Drops: map[string]uint64{"rate": 2 * n}}
		c := &types.Counters{Hostname: "here", StartedAt: start, Time: start.Add(time.Duration(second) * time.Second), Link: link}
		if manager {
			c.Link, c.Guests = nil, &types.GuestCounters{Connected: []types.Guest{{ID: "g", Name: "laptop", Invitation: "carol", Link: link}}}
		}
		return c
	}
	for name, manager := range map[string]bool{"laptop (carol, udp)": true, "here (this guest, udp)": false} {
		list := rows(reading(1, manager), reading(3, manager))
		if r := list[len(list)-1]; r.name != name || r.in != 300 || r.out != 100 || r.dropped != 2 {
			t.Errorf("the row of %s is %+v", name, r)
		}
	}
}
