package container

import (
	"slices"
	"testing"

	"github.com/moby/sys/user"
)

// A container's users are the node's user and its subordinate IDs, and nobody else of the machine.
func TestIDRanges(t *testing.T) {
	got := idRanges(1000, []user.SubID{{SubID: 100000, Count: 10}, {SubID: 300000, Count: 65536}})
	if want := []IDRange{{0, 1000, 1}, {1, 100000, 10}, {11, 300000, 65536}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
