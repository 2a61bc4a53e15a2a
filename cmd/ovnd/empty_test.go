//go:build linux

package main

import (
	"strings"
	"testing"
)

// An empty option means its default, except for the commands that delete volumes or keys.
func TestEmptyOptions(t *testing.T) {
	onSmallMachine(t, false, func(t *testing.T, n *realNode) {
		n.must("volume", "create", "kept")
		t.Setenv("OVND_STATE_DIR", n.state)
		split := func(line string) []string { return strings.Split(strings.ReplaceAll(line, "''", ""), " ") }
		refused := func(line string) {
			if r := ovndCommand(t, split(line)...); r.code == 0 || !strings.Contains(r.err, "could affect more than you intend") {
				t.Errorf("%s: %+v", line, r)
			}
		}
		for _, line := range []string{
			"--state-dir '' uninstall -f", "uninstall -f --state-dir=", "-H '' volume rm kept", "--state-dir '' swarm leave -f",
			"volume prune -af --filter ''", "volume prune -af --filter=label!=", "system prune -f --volumes --filter=", "compose -p '' down -v",
		} {
			refused(line)
		}
		for _, line := range []string{"compose -p '' down", "-H '' container rm -f none", "image prune -f --filter ''"} {
			if r := ovndCommand(t, split(line)...); strings.Contains(r.err, "is empty") {
				t.Errorf("%s: %+v", line, r)
			}
		}
		ovndCommand(t, "--state-dir", "", "volume", "ls", "-q").want(t, "kept\n", "", 0)
		t.Setenv("OVND_STATE_DIR", "")
		for _, line := range []string{"uninstall -f", "volume prune -af", "swarm leave -f"} {
			refused(line)
		}
		n.must("volume", "prune", "-f") // the option wins over the variable
	})
}
