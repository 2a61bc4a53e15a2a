package directory

import (
	"fmt"
	"testing"
)

func TestFindNetwork(t *testing.T) {
	list := [][2]string{{"3f2a99", "lan"}, {"3f2b00", "dmz"}, {"77aa00", "3f2a"}, {"88", "twin"}, {"99", "twin"}, {"aa", "88"}}
	for term, want := range map[string]string{
		"lan": "3f2a99", "3f2a99": "3f2a99", "77": "77aa00", "3f2a": "77aa00", "3f2b": "3f2b00", "88": "88",
		"": "none", "nosuch": "none",
		"3f2":  "network 3f2 is ambiguous (2 matches found based on ID prefix)",
		"twin": "network twin is ambiguous (2 matches found based on name)",
	} {
		n, found, err := FindNetwork(list, term, func(n [2]string) (id, name string) { return n[0], n[1] })
		got := n[0]
		if err != nil {
			got = fmt.Sprint(err)
		} else if !found {
			got = "none"
		}
		if got != want {
			t.Errorf("%q: %s, want %s", term, got, want)
		}
	}
}
