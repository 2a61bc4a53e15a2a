package netdev

import (
	"testing"

	"github.com/moby/sys/user"
)

func TestPingGroups(t *testing.T) {
	subordinate := user.IDMap{ID: 1, ParentID: 100000, Count: 65536}
	for _, tc := range []struct {
		name   string
		own    int64
		mapped []user.IDMap
		want   string
	}{
		{"one group", 1000, []user.IDMap{{ID: 1000, ParentID: 1000, Count: 1}}, "1000 1000"},
		{"subordinate groups", 0, []user.IDMap{{ParentID: 1000, Count: 1}, subordinate}, "0 65536"},
		{"own group above them, where a range would be empty", 0, []user.IDMap{{ParentID: 500000, Count: 1}, subordinate}, "0 0"},
		{"no map", 7, nil, "7 7"},
	} {
		if got := pingGroups(tc.own, tc.mapped); got != tc.want {
			t.Errorf("%s: %q, want %q", tc.name, got, tc.want)
		}
	}
}
