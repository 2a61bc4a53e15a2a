//go:build linux

package cli

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func TestListenAddr(t *testing.T) {
	wd, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for in, want := range map[string]string{
		"1080": "localhost:1080", "0": "localhost:0", "localhost": "localhost:1080", "127.0.0.3": "127.0.0.3:1080", "::1": "[::1]:1080",
		"127.0.0.3:9": "127.0.0.3:9", "[::1]:9": "[::1]:9", "localhost:9": "localhost:9",
		"/run/x.sock": "/run/x.sock", "./x.sock": filepath.Join(wd, "x.sock"),
		"web": "", "70000": "", "": "", "127.0.0.1:70000": "", "localhost:http": "",
	} {
		got, err := ListenAddr(in)
		if got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v; want %q", in, got, err, want)
		}
	}
}

func TestShellQuote(t *testing.T) {
	for word, want := range map[string]string{
		"/home/u/n1": "/home/u/n1", "": "''", "/home/My Directory": "'/home/My Directory'", "it's": `'it'\''s'`, "$HOME": "'$HOME'", "~": "'~'", "größe": "'größe'",
	} {
		if got := ShellQuote(word); got != want {
			t.Errorf("%q: %s, want %s", word, got, want)
		}
		out, err := exec.Command("sh", "-c", "printf %s "+ShellQuote(word)).Output()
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
