//go:build linux

package main

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
)

func TestWithoutToken(t *testing.T) {
	for _, tc := range []struct{ args, want, token string }{
		{"ovnd up --join SECRET 192.0.2.1:2377", "ovnd up --join (hidden) 192.0.2.1:2377", "SECRET"},
		{"ovnd --state-dir up -H x up --foreground --join=SECRET 192.0.2.1:2377", "ovnd --state-dir up -H x up --foreground --join=(hidden) 192.0.2.1:2377", "SECRET"},
		{"ovnd swarm join --token SECRET 192.0.2.1:2377", "ovnd swarm join --token (hidden) 192.0.2.1:2377", "SECRET"},
		{"ovnd up --join (hidden) 192.0.2.1:2377", "", ""},
		{"ovnd up --join", "", ""},
		{"ovnd up", "", ""},
		{"ovnd run --network x -- up --join SECRET y", "", ""},
		{"ovnd exec x swarm join --token SECRET", "", ""},
		{"ovnd", "", ""},
	} {
		if tc.want == "" {
			tc.want = tc.args
		}
		args := strings.Fields(tc.args)
		clean, token := tokenarg.Remove(args)
		if got := strings.Join(clean, " "); got != tc.want || token != tc.token {
			t.Errorf("%s: %q, %q", tc.args, got, token)
		}
		if !slices.Equal(args, strings.Fields(tc.args)) {
			t.Errorf("%s: the arguments themselves became %q", tc.args, args)
		}
	}
}

func TestTokenSources(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("HOME", dir)
	for name, text := range map[string]string{"token": "SWMTKN-1-f\n", "empty": " \n", "two": "a b", "long": strings.Repeat("x", maxTokenFile+1)} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, tc := range []struct {
		name       string
		source     tokenSource
		env, moved string
		want, fail string
	}{
		{name: "nothing"},
		{name: "the flag before the environment", source: tokenSource{value: "SWMTKN-1-w"}, env: "SWMTKN-1-e", want: "SWMTKN-1-w"},
		{name: "a file", source: tokenSource{file: "~/token"}, env: "SWMTKN-1-e", want: "SWMTKN-1-f"},
		{name: "standard input", source: tokenSource{file: "-"}, want: "SWMTKN-1-i"},
		{name: "the environment", env: " SWMTKN-1-e\n", want: "SWMTKN-1-e"},
		{name: "moved from the arguments", source: tokenSource{value: tokenarg.Hidden}, moved: "SWMTKN-1-m", want: "SWMTKN-1-m"},
		{name: "read before", source: tokenSource{file: "-"}, moved: "SWMTKN-1-m", want: "SWMTKN-1-m"},
		{name: "copied from ps", source: tokenSource{flag: "--join", value: tokenarg.Hidden}, fail: "--join: (hidden) stands for a join token"},
		{name: "two", source: tokenSource{flag: "--join", value: "SWMTKN-1-w", file: "x"}, fail: "exclude each other"},
		{name: "no file", source: tokenSource{file: dir + "/none"}, fail: "no such file"},
		{name: "an empty file", source: tokenSource{file: dir + "/empty"}, fail: "is empty"},
		{name: "two words", source: tokenSource{file: dir + "/two"}, fail: "more than a token"},
		{name: "a long file", source: tokenSource{file: dir + "/long"}, fail: "more than a token"},
	} {
		t.Setenv(tokenarg.Env, tc.env)
		t.Setenv(tokenarg.MovedEnv, tc.moved)
		got, err := tc.source.read(strings.NewReader("SWMTKN-1-i\n"))
		if got != tc.want || (err != nil) != (tc.fail != "") || err != nil && !strings.Contains(err.Error(), tc.fail) {
			t.Errorf("%s: %q, %v", tc.name, got, err)
		}
		if os.Getenv(tokenarg.Env)+os.Getenv(tokenarg.MovedEnv) != "" {
			t.Errorf("%s: the environment still has the token", tc.name)
		}
	}
}

func TestUpWantsTokenAndManager(t *testing.T) {
	ovndCommand(t, "up", "192.0.2.1:2377").want(t, "", "the manager at 192.0.2.1:2377 wants a join token: give it with --join, --join-token-file or OVND_JOIN_TOKEN (\"ovnd swarm join-token worker\" prints one there)\n", 1)
	t.Setenv(tokenarg.Env, "SWMTKN-1-e")
	ovndCommand(t, "up").want(t, "", errNoManager.Error()+"\n", 1)

	// The quickstart's second node needed it. The first one is in a swarm.
	dir := shortDir(t)
	cert := filepath.Join(dir, "swarm/certificates/swarm-node.crt")
	if err := errors.Join(os.MkdirAll(filepath.Dir(cert), 0o700), os.WriteFile(cert, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	f := upFlags{}
	if err := f.args(&cli{stateDir: dir}, nil, nil); err != nil || os.Getenv(tokenarg.Env) != "" {
		t.Errorf("a node with a swarm: %v, token %q", err, os.Getenv(tokenarg.Env))
	}
}

// A process that gets a token as an argument removes it from its arguments.
func TestNoTokenInArguments(t *testing.T) {
	cmd := exec.Command("/proc/self/exe", "up", "--join", "SWMTKN-1-secret", "192.0.2.1:2377")
	cmd.Env = append(os.Environ(), childEnv+"=arguments")
	out, err := cmd.Output()
	if err != nil || string(out) != "up --join (hidden) 192.0.2.1:2377 SWMTKN-1-secret\n" || bytes.Count(out, []byte("secret")) != 1 {
		t.Errorf("%q, %v", out, err)
	}
}

func TestShellQuote(t *testing.T) {
	for word, want := range map[string]string{
		"/home/u/n1": "/home/u/n1", "": "''", "/home/My Directory": "'/home/My Directory'", "it's": `'it'\''s'`, "$HOME": "'$HOME'", "~": "'~'", "größe": "'größe'",
	} {
		if got := shellQuote(word); got != want {
			t.Errorf("%q: %s, want %s", word, got, want)
		}
		out, err := exec.Command("sh", "-c", "printf %s "+shellQuote(word)).Output()
		if err != nil || string(out) != word {
			t.Errorf("%q: the shell makes %q of it, %v", word, out, err)
		}
	}
}

func TestExpandHome(t *testing.T) {
	t.Setenv("HOME", "/home/u")
	for path, want := range map[string]string{"~/n9": "/home/u/n9", "~": "/home/u", "~other/x": "~other/x", "/a/~/b": "/a/~/b", "n9": "n9", "": ""} {
		if got := expandHome(path); got != want {
			t.Errorf("%q: %q, want %q", path, got, want)
		}
	}
}
