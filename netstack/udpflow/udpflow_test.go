package udpflow

import (
	"testing"
)

type flow struct{ Activity }

func (*flow) Close() {}

func TestReleasedNamesWork(t *testing.T) {
	table := NewTable[int, *flow](Config[int]{Limit: Share(3)})
	defer table.Close()
	for key := range 5 {
		table.GetOrOpen(key, func() (*flow, error) { return new(flow), nil })
	}
	if n := table.Len(); n != 2 {
		t.Errorf("%d flows, want two thirds of 3", n)
	}
}
