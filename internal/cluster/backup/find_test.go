package backup

import (
	"strings"
	"testing"
)

// threeCopies has a volume that was on each of three nodes.
func threeCopies() *Manifest {
	return &Manifest{NodeID: "1", Hostname: "one", Volumes: []string{"data"}, Copies: []Copy{
		{NodeID: "2", Node: "two", Volume: "data", As: "data.two"}, {NodeID: "3", Node: "three", Volume: "data", As: "data.three"},
	}}
}

func onlyOn(nodeIDs string) func(nodeID, volume string) bool {
	return func(nodeID, _ string) bool { return !strings.Contains(nodeIDs, nodeID) }
}

func TestFind(t *testing.T) {
	for _, c := range []struct{ inUse, volume, node, want string }{
		{"3", "data", "", "data.three"},
		{"1", "data", "", "data"},
		{"3", "data", "two", "data.two"},
		{"3", "data.two", "", "data.two"},
		{"23", "data", "", "the backup has volume data from the nodes two, three, one: choose one with --from"},
		{"4", "data", "", "the backup lacks the copy of volume data that was used last"},
		{"3", "logs", "", "the backup has no volume logs, but data, data.two, data.three"},
	} {
		m := threeCopies()
		m.MarkOutdated(onlyOn(c.inUse))
		if found, err := m.Find(c.volume, c.node); found.As != c.want && (err == nil || !strings.HasPrefix(err.Error(), c.want)) {
			t.Errorf("%+v: %+v, %v", c, found, err)
		}
	}
}

func TestNamesAfterARestore(t *testing.T) {
	for _, c := range []struct{ inUse, onMachine, want string }{
		{"3", "", "data.one data.two data"},
		{"123", "", "data data.two data.three"},
		{"23", "", "data.one data data.three"},
		{"3", "data", "data.one data.two data.three"},
		{"1", "data.two", "data data.two.2 data.three"},
	} {
		names := threeCopies().Names(onlyOn(c.inUse), func(name string) bool { return name == c.onMachine })
		if got := names["data"].As + " " + names["data.two"].As + " " + names["data.three"].As; got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
