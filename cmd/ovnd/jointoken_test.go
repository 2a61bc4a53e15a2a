//go:build linux

package main

import (
	"bytes"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
)

// A process that gets a token as an argument removes it from its arguments.
func TestNoTokenInArguments(t *testing.T) {
	cmd := exec.Command("/proc/self/exe", "up", "--join", "SWMTKN-1-secret", "192.0.2.1:2377")
	cmd.Env = append(os.Environ(), childEnv+"=arguments")
	out, err := cmd.Output()
	if err != nil || string(out) != "up --join (hidden) 192.0.2.1:2377 SWMTKN-1-secret\n" || bytes.Count(out, []byte("secret")) != 1 {
		t.Errorf("%q, %v", out, err)
	}
}

var exampleJoinToken = "SWMTKN-1-" + strings.Repeat("d1", 25) + "-" + strings.Repeat("s3cr7", 5)

// unstartable returns a state directory in which no node can start.
func unstartable(t *testing.T) string {
	t.Helper()
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	file := shortDir(t) + "/file"
	noError(t, os.WriteFile(file, nil, 0o600))
	return file
}

func TestEmptyTokenStartsNoSwarm(t *testing.T) {
	dir := unstartable(t)
	refuses := func(want string, args ...string) {
		t.Helper()
		if r := ovndCommand(t, append([]string{"--state-dir", dir, "up"}, args...)...); r.code != 1 || !strings.Contains(r.err, want) {
			t.Errorf("%q: %+v, want an error with %q", args, r, want)
		}
	}
	for _, guestOnly := range []string{"", "1"} {
		t.Setenv(cli.GuestOnlyEnv, guestOnly)
		refuses("--join is empty", "--join", "", "--ephemeral")
		refuses("--join is empty", "--join=", "192.0.2.1")
		refuses("--join is empty", "--join", `""`)
		refuses("--join-token-file is empty", "--join-token-file", "")
		refuses("standard input is empty", "--join-token-file", "-")
		refuses("check that its variable is not empty", "--join", "--ephemeral")
		refuses("no shell has expanded", "--join", "%TOKEN%")
		refuses("names a file", "--join", dir)
		t.Setenv(tokenarg.Env, "")
		refuses(tokenarg.Env + " is empty")
	}
}

func TestTokenInTheWrongPlace(t *testing.T) {
	dir := unstartable(t)
	refuses := func(line, want string) {
		t.Helper()
		args := strings.Fields(strings.ReplaceAll(line, "TOKEN", exampleJoinToken))
		r := ovndCommand(t, append([]string{"--state-dir", dir}, args...)...)
		if r.code == 0 || !strings.Contains(r.err, want) || strings.Contains(r.out+r.err, "s3cr7") {
			t.Errorf("%s: %+v, want an error with %q and without the token", line, r, want)
		}
	}
	for line, want := range map[string]string{
		"up TOKEN":                       "give it with --join",
		"up --join 192.0.2.1:2377 TOKEN": "give it with --join",
		"up --hostname=TOKEN":            "give it with --join",
		"up --join-token-file TOKEN":     "give it with --join",
		"swarm join TOKEN":               "give it with --token",
		"invite rm TOKEN":                "takes none",
		"TOKEN":                          "ovnd up --join TOKEN",
		"-H TOKEN service ls":            "takes none",
		"service ls --TOKEN":             "unknown flag: --(hidden)",
	} {
		refuses(line, want)
	}
	t.Setenv("OVND_HOSTNAME", exampleJoinToken)
	refuses("up", "OVND_HOSTNAME: this is a token")
}

func TestPastedJoinCommand(t *testing.T) {
	dir := shortDir(t)
	noError(t, os.Mkdir(dir+"/run", 0o700))
	n := newFakeNodeAt(t, dir+"/run/ovnd.sock")
	n.on("GET /ovnd/status", 0, `{"Hostname":"h"}`)
	pasted := "\ufeff    ovnd up --join " + exampleJoinToken[:40] + "\r\n" + exampleJoinToken[40:] + " 192.0.2.1:2377\r\n"
	for _, args := range [][]string{{"--join", pasted}, {"--join-token-file", "-"}} {
		r := ovndWithInput(t, pasted, append([]string{"--state-dir", dir, "up"}, args...)...)
		if !strings.Contains(r.err, "has not joined the swarm of 192.0.2.1:2377") {
			t.Errorf("%q: %+v", args, r)
		}
	}
}
