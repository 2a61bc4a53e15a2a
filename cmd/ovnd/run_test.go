//go:build linux

package main

import (
	"net/http"
	"strings"
	"testing"
)

func TestRunAttaches(t *testing.T) {
	n := newFakeNode(t)
	n.on("POST /ovnd/attach", http.StatusForbidden, message("network back is not attachable"))
	const refused = "ovnd: Error response from daemon: network back is not attachable\n\nRun 'ovnd run --help' for more information\n"
	tests := []struct {
		name, body string
		args       []string
	}{
		{"name", `{"Networks":[{"Target":"back"}]}`, []string{"--network", "back", "true"}},
		{
			"all", `{"Name":"a","Hostname":"h","Networks":[{"Target":"back","IP":"10.10.0.7","Aliases":["x","y"]},{"Target":"front"}]}`,
			[]string{"--network", "back", "--network=front", "--name", "a", "-h", "h", "--ip", "10.10.0.7", "--network-alias", "x", "--network-alias", "y", "--", "ls", "-h"},
		},
		{
			"long form", `{"Networks":[{"Target":"back","IP":"10.10.0.8","Aliases":["x","y"]},{"Target":"front","Aliases":["z"]}]}`,
			[]string{"--network", "name=back,alias=x,alias=y,ip=10.10.0.8", "--network", "name=front,alias=z", "ls", "--network", "its own"},
		},
	}
	tests = append(tests, struct {
		name, body string
		args       []string
	}{"as for docker run", `{"Networks":[{"Target":"back"}]}`, []string{"-it", "--rm", "--network", "back", "sh"}})
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			n.run(t, append([]string{"run"}, tt.args...)...).want(t, "", refused, 125)
			n.last(t, "POST /ovnd/attach").wantBody(t, tt.body)
		})
	}
}

// If a command cannot start, its addresses are released.
func TestRunReleases(t *testing.T) {
	n := newFakeNode(t)
	n.on("POST /ovnd/attach", http.StatusCreated, `{"Spec":{"ID":"e5403e446ce0","Token":"secret"}}`)
	n.on("POST /ovnd/release", http.StatusNoContent, nil)
	n.run(t, "run", "--network", "back", "true").want(t, "",
		"ovnd: sandbox ID \"e5403e446ce0\" is not 64 hexadecimal digits\n\nRun 'ovnd run --help' for more information\n", 125)
	n.last(t, "POST /ovnd/release").wantBody(t, `{"Id":"e5403e446ce0","Token":"secret"}`)
}

func TestRunMistakes(t *testing.T) {
	for want, args := range map[string][]string{
		"--ip: \"ten\" is not an IP address":                                                                    {"--network", "a", "--ip", "ten"},
		"conflicting options: cannot specify both --ip and per-network IPv4 address":                            {"--network", "name=a,ip=10.0.0.2", "--ip", "10.0.0.3"},
		"conflicting options: cannot specify both --network-alias and per-network alias":                        {"--network", "name=a,alias=b", "--network-alias", "c"},
		"--env-file: open /nonexistent: no such file or directory":                                              {"--network", "a", "--env-file", "/nonexistent"},
		`run requires --network NAME ("ovnd network ls" lists them). For a container image: ovnd container run`: nil,
	} {
		got := ovndCommand(t, append(append([]string{"run"}, args...), "true")...)
		got.want(t, "", "ovnd: "+want+"\n\nRun 'ovnd run --help' for more information\n", 125)
	}
	if got := ovndCommand(t, "run", "--network", "name=a,driver-opt=x=y", "true"); got.code != 125 || !strings.Contains(got.err, "the fields are name, alias and ip") {
		t.Errorf("a field of Docker's: %+v", got)
	}
}
