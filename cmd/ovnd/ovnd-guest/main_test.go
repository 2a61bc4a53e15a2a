//go:build linux

package main

import (
	"io"
	"os"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

func TestNamesTheFullProgram(t *testing.T) {
	t.Setenv("OVND_HOST", "")
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	dir, err := os.MkdirTemp("", "ovnd-") //nolint:usetesting // the path of t.TempDir is too long for sockets
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	t.Setenv("OVND_STATE_DIR", dir)
	for _, line := range []string{
		"service ls", "compose up -d", "pull nginx", "swarm init", "config ls", "up", "up --tun never",
		"up --join SWMTKN-1-w 192.0.2.1:2377", "run --egress audit true", "run --name a --network net true",
	} {
		var out strings.Builder
		code := execute(t.Context(), &cli.CLI{In: strings.NewReader(""), Out: io.Discard, Err: &out}, strings.Fields(line))
		if code == 0 || !strings.Contains(out.String(), cli.FullProgram) {
			t.Errorf("%s: exit status %d: %s", line, code, &out)
		}
	}
}
