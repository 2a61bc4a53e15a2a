// Package docs_test checks the documentation: its links, and that it names what
// users can see.
package docs_test

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/docs"
)

var (
	link     = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading  = regexp.MustCompile(`(?m)^#+ (.+)$`)
	anchor   = regexp.MustCompile(`<a id="([^"]+)">`)
	notInURL = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// manual returns the paths of all pages below docs.
func manual(t *testing.T) (files []string) {
	t.Helper()
	err := filepath.WalkDir(".", func(path string, _ os.DirEntry, err error) error {
		if filepath.Ext(path) == ".md" {
			files = append(files, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// pages returns the files of the documentation by path, without code blocks.
func pages(t *testing.T) map[string]string {
	t.Helper()
	code := regexp.MustCompile("(?s)```.*?```")
	text := make(map[string]string)
	for _, file := range append(manual(t), "../README.md", "../SECURITY.md", "../CONTRIBUTING.md", "../examples/README.md") {
		data, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		text[file] = code.ReplaceAllString(string(data), "")
	}
	return text
}

// anchors returns the fragments that lead to the headings of a page.
func anchors(page string) map[string]bool {
	found := map[string]bool{"": true}
	for _, h := range heading.FindAllStringSubmatch(page, -1) {
		name := notInURL.ReplaceAllString(strings.ToLower(h[1]), "")
		found[strings.ReplaceAll(name, " ", "-")] = true
	}
	for _, a := range anchor.FindAllStringSubmatch(page, -1) {
		found[a[1]] = true
	}
	return found
}

// TestLinks checks that each link has a target, and that each HTML anchor has a link. No program prints a link
// with a fragment.
func TestLinks(t *testing.T) {
	all := pages(t)
	linked := make(map[string]bool) // PATH#FRAGMENT
	for file, text := range all {
		for _, m := range link.FindAllStringSubmatch(text, -1) {
			target, fragment, _ := strings.Cut(m[1], "#")
			if strings.Contains(target, "://") {
				continue
			}
			path := file
			if target != "" {
				path = strings.TrimPrefix(filepath.Join(filepath.Dir(file), target), "../docs/")
			}
			linked[path+"#"+fragment] = true
			if _, err := os.Stat(path); err != nil {
				t.Errorf("%s links to %s: %v", file, m[1], err)
			} else if page, ok := all[path]; ok && !anchors(page)[fragment] {
				t.Errorf("%s links to %s: no such heading", file, m[1])
			}
		}
	}
	for file, text := range all {
		for _, a := range anchor.FindAllStringSubmatch(text, -1) {
			if !linked[file+"#"+a[1]] {
				t.Errorf("no page links to the anchor %s#%s: remove it", file, a[1])
			}
		}
	}
}

// If this fails, leave out what a user does not need. Do not make the sentences denser.
func TestLength(t *testing.T) {
	const limit = 81_200
	words := 0
	for _, file := range manual(t) {
		data, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		words += len(bytes.Fields(data))
	}
	if words > limit {
		t.Errorf("the manual has %d words, and may have %d", words, limit)
	}
}

func TestIndexListsEachPage(t *testing.T) {
	all := pages(t)
	for file := range all {
		if filepath.Dir(file) != "." && filepath.IsLocal(file) && !strings.Contains(all["README.md"], "]("+file+")") {
			t.Errorf("docs/README.md does not link to %s", file)
		}
	}
}

func TestPagesAreInTheirParts(t *testing.T) {
	for file := range pages(t) {
		if file != "README.md" && filepath.Dir(file) == "." {
			t.Errorf("docs/%s belongs in guides, reference or contributing", file)
		}
	}
}

// Go's own message names go.mod's version, so the pages have to name the same.
func TestGoVersion(t *testing.T) {
	module, err := os.ReadFile("../go.mod")
	if err != nil {
		t.Fatal(err)
	}
	_, version, _ := strings.Cut(string(module), "\ngo ")
	version, _, _ = strings.Cut(version, "\n")
	all := pages(t)
	for _, file := range []string{"../README.md", "guides/install.md"} {
		if !strings.Contains(all[file], "Go "+version) {
			t.Errorf("%s does not ask for Go %s", file, version)
		}
	}
}

// names returns what String returns for 0, 1, 2 and so on, to the last one that has
// a name.
func names[T ~uint8](first T, name func(T) string) (all []string) {
	defer func() { _ = recover() }() // beyond the last
	for v := first; ; v++ {
		all = append(all, name(v))
	}
}

// TestReasons makes sure that `ovnd status` and `ovnd ui` can explain every reason that they show.
func TestReasons(t *testing.T) {
	packets := append(names(0, dataplane.Drop.String), names(0, drops.Reason.String)...)
	handshakes := names(1, crypto.Refusal.String)
	if len(packets)+len(handshakes) < 60 {
		t.Fatalf("the only reasons are %q and %q", packets, handshakes)
	}
	exported := docs.DropReasons()
	for _, reason := range packets {
		if e, ok := drops.PacketHelp.Lookup(reason); !ok || exported[reason] != (docs.DropReason{Cause: e.Cause, Remedy: e.Remedy}) {
			t.Errorf("the drop reason %s has the entry %q, and DropReasons has %q", reason, e, exported[reason])
		}
	}
	for _, reason := range handshakes {
		if _, ok := drops.HandshakeHelp.Lookup(reason); !ok || exported[reason].Remedy == "" {
			t.Errorf("the refusal %s is not explained", reason)
		}
	}
}

// A program of the machine starts in "/": an example of a file server that names no directory
// would publish all files of the user.
func TestExamplesPublishNoHome(t *testing.T) {
	server := regexp.MustCompile(`http\.server.*`)
	found := 0
	for _, pattern := range []string{"*/*.md", "../README.md", "../packaging/*/*"} {
		files, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			data, err := os.ReadFile(file)
			if err != nil || bytes.IndexByte(data, 0) >= 0 {
				continue // a directory, or an image that another test has built
			}
			for _, example := range server.FindAllString(string(data), -1) {
				if found++; !strings.Contains(example, " -d /") && !strings.Contains(example, " -d ~/site ") {
					t.Errorf("%s serves all files of the user: %s", file, example)
				}
			}
		}
	}
	if found == 0 {
		t.Error("no example has a file server: has this test lost its subject?")
	}
}
