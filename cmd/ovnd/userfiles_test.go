//go:build linux

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

// inDirectoryWith changes to a new directory with files, given as names and contents.
func inDirectoryWith(t *testing.T, files ...string) {
	t.Chdir(t.TempDir())
	for i := 0; i < len(files); i += 2 {
		noError(t, os.MkdirAll(filepath.Dir(files[i]), 0o700))
		noError(t, os.WriteFile(files[i], []byte(files[i+1]), 0o600))
	}
}

func toUTF16(text string) string {
	encoded, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text) // it is valid UTF-8
	return encoded
}

const webStack = "services:\n  web:\n    image: web\n"

// TestEnvFiles: a value stays as Docker reads it, and the user learns where that may surprise.
func TestEnvFiles(t *testing.T) {
	for _, c := range []struct{ file, value, message string }{
		{"\ufeff# a comment\r\n\r\nA=se#cret\r\n", "se#cret", ""},
		{"B=1\nA=\"secret\"\n", `'"secret"'`, "WARNING: a.env:2: the value of A includes the quotes"},
		{"A=secret # old\n", "'secret # old'", `WARNING: a.env:1: the value of A includes the "#"`},
		{"A=secret \n", "'secret '", "WARNING: a.env:1: the value of A includes blanks"},
		{"A=${secret}\n", "${secret}", "variables are not replaced"},
		{"# first\rA=secret\r", "", "a.env: its lines end in CR alone"},
		{"export A=secret\n", "", "a.env:1: want NAME=VALUE"},
		{"A=secret\xe4\n", "", "a.env:1: this is not UTF-8"},
		{toUTF16("A=secret\n"), "", "a.env is not UTF-8 text, perhaps UTF-16"},
	} {
		inDirectoryWith(t, "a.env", c.file, "s.yaml", webStack+"    env_file: a.env\n")
		n := newFakeManager(t)
		r := n.run(t, "stack", "config", "-c", "s.yaml")
		if (r.code == 0) != (c.value != "") || r.code == 0 && !strings.Contains(r.out, "A: "+c.value+"\n") || c.message == "" && r.err != "" {
			t.Errorf("%q: %+v, want the value %s", c.file, r, c.value)
		}
		for _, got := range []result{
			r, n.run(t, "service", "create", "-d", "--env-file", "a.env", "web"), n.run(t, "container", "create", "--env-file", "a.env", "web"),
		} {
			if !strings.Contains(got.err, c.message) || strings.Contains(got.err, "secret") {
				t.Errorf("%q: %q, want %q without the value", c.file, got.err, c.message)
			}
		}
	}
}

func TestStackFileMessages(t *testing.T) {
	t.Setenv("OVND_TEST_SET", "")
	for _, c := range []struct {
		second, message string
		code            int
	}{
		{webStack + "    command: $$HOME ${OVND_TEST_A:-a} ${OVND_TEST_SET} # $OVND_TEST_B\n", "", 0},
		{toUTF16(webStack), "", 0},
		{webStack + "    environment:\n      PASSWORD: ${OVND_TEST_A}\n", "WARNING: b.yaml:5: variable OVND_TEST_A is not set, and becomes an empty string", 0},
		{webStack + "    command: ${OVND_TEST_DOT:-a}\n", "b.yaml:4: variable OVND_TEST_DOT is not set, but .env sets it\nTo use that file, add --env-file .env", 1},
		{webStack + "---\n" + webStack, `b.yaml:4: a stack file has only one document`, 1},
		{"services:\n\tweb:\n", "b.yaml:2: this line is indented with a tab", 1},
		{webStack + "\tcommand: a\n", "b.yaml:4: this line is indented with a tab", 1},
		{webStack + "    image: other\n", `b.yaml:4: mapping key "image" already defined`, 1},
		{webStack + "    command: \xe4\n", "save the file as UTF-8", 1},
		{"```yaml\n" + webStack + "```\n", "b.yaml:1: this is a code fence", 1},
		{"services:\n  web:\n    image:\u00a0web\n    command: a\n", "b.yaml:3: this line has a no-break space", 1},
		{webStack + "    comand: a\n", `b.yaml: services.web: there is no key "comand"`, 1},
	} {
		inDirectoryWith(t, "a.yaml", webStack, "b.yaml", c.second, ".env", "export OVND_TEST_DOT=1\n")
		r := newFakeManager(t).run(t, "stack", "config", "-c", "a.yaml", "-c", "b.yaml")
		if r.code != c.code || !strings.Contains(r.err, c.message) || c.message == "" && r.err != "" {
			t.Errorf("%q: exit %d: %q, want %q", c.second, r.code, r.err, c.message)
		}
	}
}

// TestStackFileIsReadOnce: the checks leave the contents of standard input and of a pipe.
func TestStackFileIsReadOnce(t *testing.T) {
	pipe, w, err := os.Pipe()
	noError(t, err)
	defer pipe.Close()
	fmt.Fprint(w, webStack)
	noError(t, w.Close())
	for _, path := range []string{"-", fmt.Sprint("/dev/fd/", pipe.Fd())} {
		if r := ovndWithInput(t, webStack, "--host", newFakeManager(t).host, "stack", "config", "-c", path); !strings.Contains(r.out, "image: web") {
			t.Errorf("%s: %+v", path, r)
		}
	}
}
