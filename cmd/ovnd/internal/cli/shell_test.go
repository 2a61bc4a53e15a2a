//go:build linux

package cli

import (
	"os/exec"
	"testing"
)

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
