package status

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
)

func TestParseCheck(t *testing.T) {
	for args, want := range map[string]types.CheckRequest{
		"web db:5432":           {From: "web", Host: "db", Port: 5432},
		"dns:53/udp":            {Host: "dns", Port: 53, Protocol: "udp"},
		"web.1 [fd00::1]:1/tcp": {From: "web.1", Host: "fd00::1", Port: 1, Protocol: "tcp"},
	} {
		if got, err := parseCheck(strings.Fields(args)); got != want || err != nil {
			t.Errorf("%s: got %+v, %v", args, got, err)
		}
	}
	for _, to := range []string{"db", ":80", "db:", "db:0", "db:65536", "db:80/sctp", "http://db:80", "fd00::1:80"} {
		if got, err := parseCheck([]string{"web", to}); err == nil {
			t.Errorf("%s: got %+v, want an error", to, got)
		}
	}
}
