package workload

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/discovery/resolver"
)

func TestPodKeepsItsNdots(t *testing.T) {
	for _, c := range []struct{ pod, service, want string }{
		{"options ndots:5\n", "rotate", "options rotate ndots:5\n"},
		{"options ndots:5\n", "ndots:2", "options ndots:2\n"},
		{"", "rotate", "options rotate ndots:0\n"},
	} {
		if got := withOwnNdots(resolver.Conf{Options: []string{c.service}}, []byte(c.pod)).Sandbox(); !strings.HasSuffix(string(got), c.want) {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
