package ovnd_test

import (
	"go/parser"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const librariesPage = "docs/contributing/libraries.md"

// TestLibraryHomes checks that only the homes on the page use go:linkname or unexported fields, and that the page's
// tests exist there.
func TestLibraryHomes(t *testing.T) {
	page := read(t, librariesPage)
	var homes []string
	for _, heading := range regexp.MustCompile("(?m)^## .*`(.+)`$").FindAllStringSubmatch(page, -1) {
		homes = append(homes, heading[1])
	}
	tests := make(map[string]bool)
	for path, file := range sources(t, parser.ImportsOnly) {
		if strings.HasSuffix(path, "_test.go") {
			addTests(t, tests, path)
			continue
		}
		if slices.ContainsFunc(homes, func(home string) bool { return isIn(filepath.Dir(path), home) }) {
			continue
		}
		for _, spec := range file.Imports {
			// go:linkname needs an import of unsafe.
			if spec.Path.Value == `"`+module+`internal/unexported"` || spec.Path.Value == `"unsafe"` && has(t, path, "\n//go:linkname ") {
				t.Errorf("%s reaches into a library: move that to the library's home in %s", path, librariesPage)
			}
		}
	}
	for _, name := range regexp.MustCompile(`\bTest[A-Z]\w+`).FindAllString(page, -1) {
		if !tests[name] {
			t.Errorf("%s names %s, which does not exist", librariesPage, name)
		}
	}
}

var testFunc = regexp.MustCompile(`\nfunc (Test\w+)\(`)

func addTests(t *testing.T, tests map[string]bool, path string) {
	for _, found := range testFunc.FindAllStringSubmatch(read(t, path), -1) {
		tests[found[1]] = true
	}
}

func has(t *testing.T, path, text string) bool { return strings.Contains(read(t, path), text) }

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
