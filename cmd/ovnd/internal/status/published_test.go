package status

import (
	"fmt"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
)

// Consecutive ports with the same state share a row.
func TestPublishedRanges(t *testing.T) {
	var ports []types.PublishedPort
	for number := uint16(10000); number < 20000; number++ {
		p := types.PublishedPort{Port: number, Protocol: "udp", Service: "rtp"}
		if number >= 15000 {
			p.Error = fmt.Sprintf("cannot publish port %d/udp", number)
		}
		ports = append(ports, p)
	}
	var out strings.Builder
	printPublished(&out, append(ports, types.PublishedPort{Port: 20000, Protocol: "tcp", Service: "rtp"}))
	got := out.String()
	for _, want := range []string{"\n10000-14999/udp\trtp\topen", "\n15000-19999/udp\trtp\tnot open", "\n20000/tcp\t"} {
		if !strings.Contains(got, want) {
			t.Errorf("no row %q in:\n%.500s", want, got)
		}
	}
}
