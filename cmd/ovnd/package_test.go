//go:build linux

package main

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/spf13/cobra/doc"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// TestPackageFiles writes the additional files of packages to the directory in
// OVND_PACKAGE: a manual page for each command, and the completions for each shell. It
// is a test so that the program does not contain the generator.
func TestPackageFiles(t *testing.T) {
	dir := os.Getenv("OVND_PACKAGE")
	if dir == "" {
		dir = t.TempDir()
	}
	man := filepath.Join(dir, "man")
	if err := os.MkdirAll(man, 0o755); err != nil { //nolint:gosec // of a package
		t.Fatal(err)
	}
	root := newRootCommand(&cli.CLI{})
	root.DisableAutoGenTag = true
	built, err := time.Parse(time.RFC3339, os.Getenv("OVND_PACKAGE_DATE"))
	if err != nil {
		built = time.Now()
	}
	if err := doc.GenManTree(root, &doc.GenManHeader{Section: "1", Source: "ovnd", Manual: "ovnd", Date: &built}, man); err != nil {
		t.Fatal(err)
	}
	for file, write := range map[string]func(string) error{
		"ovnd.bash": func(name string) error { return root.GenBashCompletionFileV2(name, true) },
		"ovnd.zsh":  root.GenZshCompletionFile,
		"ovnd.fish": func(name string) error { return root.GenFishCompletionFile(name, true) },
	} {
		if err := write(filepath.Join(dir, file)); err != nil {
			t.Fatal(err)
		}
	}
	for _, file := range []string{"man/ovnd.1", "man/ovnd-up.1", "man/ovnd-service-create.1", "ovnd.bash", "ovnd.zsh", "ovnd.fish"} {
		if text, err := os.ReadFile(filepath.Join(dir, file)); err != nil || len(text) < 500 {
			t.Errorf("%s has %d bytes, %v", file, len(text), err)
		}
	}
}
