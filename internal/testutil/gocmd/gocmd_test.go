package gocmd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A test of a program that it builds, and does not import, has to notice that the program is broken.
func TestBrokenProgramIsNotCached(t *testing.T) {
	for _, caller := range []string{"TestMain", "a test"} {
		t.Run(caller, func(t *testing.T) {
			source := filepath.Join(t.TempDir(), "main.go")
			test := func(body string) (string, error) {
				if err := os.WriteFile(source, []byte("package main\n\nfunc main() {"+body+"}\n"), 0o600); err != nil {
					t.Fatal(err)
				}
				// With -count=1 in GOFLAGS nothing would be cached anyway.
				out, err := Command([]string{"GOFLAGS=-vet=off", "SOURCE=" + source, "CALLER=" + caller}, "test", "./testdata/builds").CombinedOutput()
				return string(out), err
			}
			if out, err := test(""); err != nil {
				t.Fatalf("with a working program: %v\n%s", err, out)
			}
			if out, err := test(`panic("broken")`); err == nil || !strings.Contains(out, "broken") {
				t.Errorf("with a broken program: %v\n%s", err, out)
			}
		})
	}
}
