package spec

import (
	"strings"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
)

func TestIPv6LabelIsChecked(t *testing.T) {
	current, docker := enforcingNode("n1"), dockerNode("w")
	for _, c := range []struct {
		label string
		node  *swarmapi.Node
		want  string // in the error or the warnings
	}{
		{"ovnd.ipv6=false", current, ""},
		{"ovnd.ipv6=true", current, "ovnd up --ipv6"},
		{"ovnd.ipv6=never", current, "want true or false"},
		{"ovnd.ipv6=", current, "want true or false"},
		{"ovnd.ip6=false", current, "did you mean ovnd.ipv6?"},
		{"ovnd.ipv6=false", docker, "tasks on node w ignore the label"},
	} {
		_, got, err := submit(t, &fakeControl{nodes: []*swarmapi.Node{c.node}}, Request{Spec: labelled(c.label)})
		if err != nil {
			got = err.Error()
		}
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s with node %s: %q, want %q", c.label, Hostname(c.node), got, c.want)
		}
	}
}
