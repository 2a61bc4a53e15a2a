package connect

import (
	"slices"
	"testing"

	"github.com/docker/cli/opts"
)

// The flags read what Docker's read.
func TestNetworkFlag(t *testing.T) {
	for _, text := range []string{"My_Net", "name=Front,alias=a,alias=b,ip=10.0.0.7", `name=a, alias=b,"alias=c"`, "alias=a", "name=a,b", "name=a,ip=x", "name=a,size=1"} {
		var own networkFlag
		var dockers opts.NetworkOpt
		err, want := own.Set(text), dockers.Set(text)
		if (err == nil) != (want == nil) {
			t.Fatalf("%s: %v, want %v", text, err, want)
		}
		for i, n := range dockers.Value() {
			if own[i].Target != n.Target || own[i].IP != n.IPv4Address || !slices.Equal(own[i].Aliases, n.Aliases) {
				t.Errorf("%s: %+v, want %+v", text, own[i], n)
			}
		}
	}
}
