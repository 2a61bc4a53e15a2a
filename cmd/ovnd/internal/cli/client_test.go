//go:build linux

package cli

import "testing"

func TestHost(t *testing.T) {
	t.Setenv("DOCKER_HOST", "unix:///docker.sock")
	c := &CLI{StateDir: "/tmp/x"}
	wantHost(t, c, "unix:///tmp/x/run/ovnd.sock")
	t.Setenv("OVND_STATE_DIR", "/tmp/y")
	wantHost(t, c, "unix:///tmp/x/run/ovnd.sock")
	wantHost(t, &CLI{}, "unix:///tmp/y/run/ovnd.sock")
	t.Setenv("OVND_HOST", "unix:///env.sock")
	wantHost(t, &CLI{}, "unix:///env.sock")
	wantHost(t, &CLI{Host: "unix:///flag.sock"}, "unix:///flag.sock")
}

func wantHost(t *testing.T, c *CLI, want string) {
	t.Helper()
	if got, err := c.APIHost(); got != want || err != nil {
		t.Errorf("host %q, %v, want %q", got, err, want)
	}
}
