package statedir

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// treeOf returns a directory with files. NAME=TEXT gives a file its content, and NAME>TARGET is a link.
func treeOf(t *testing.T, files string) string {
	t.Helper()
	dir := t.TempDir()
	for file := range strings.FieldsSeq(files) {
		file, target, isLink := strings.Cut(file, ">")
		name, text, hasText := strings.Cut(file, "=")
		path := filepath.Join(dir, name)
		err := os.MkdirAll(filepath.Dir(path), 0o700)
		switch {
		case isLink:
			err = errors.Join(err, os.Symlink(target, path))
		case hasText:
			err = errors.Join(err, os.WriteFile(path, []byte(text), 0o600))
		default:
			err = errors.Join(err, os.WriteFile(path, []byte("text"), 0o600))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

var hex64 = strings.Repeat("a", 64)

func TestFind(t *testing.T) {
	const node = `d/lock= d/machine.json={"Hostname" d/volumes/db/_data/rows`
	for _, c := range []struct{ files, want string }{
		{node, "d"},
		{node + " d/main.go d/images/logo.png d/images/references.json", "d/images/references.json d/lock d/machine.json d/volumes"},
		{"guest/lock= guest/ovnd.log", "guest"},
		{".ovnd-unpacked-1000/any", ".ovnd-unpacked-1000"},
		{"ovnd/test/images/blobs/sha256/" + hex64, "ovnd"},
		{"ovnd/ovnd.sock ovnd/flows", "ovnd"},
		{"ovnd-cache-100000/images/references.json", "ovnd-cache-100000"},
		{"ovnd-test-123456/owner ovnd-test-123456/node1.log", "ovnd-test-123456"},
		{"ovnd-build123456/dockerfile/Dockerfile", "ovnd-build123456"},
		{"ovnd-0123456789ab/images/references.json", "ovnd-0123456789ab"},
		{"ovnd-nodes/" + hex64[:32] + ".json", "ovnd-nodes"},

		{"d/lock= d/main.go", ""},
		{"d/volumes/db/_data/rows d/options.json", ""},
		{"ovnd/test/a_test.go ovnd/flows ovnd/config.toml", ""},
		{"ovnd-test-20270101/report.xml", ""},
		{"ovnd-outage-20270101/owner", ""},
		{"fixtures/lock= fixtures/machine.json= fixtures/options.json", ""},
	} {
		root := treeOf(t, c.files)
		first, _, _ := strings.Cut(c.files, "/")
		var want []string
		for name := range strings.FieldsSeq(c.want) {
			want = append(want, filepath.Join(root, name))
		}
		if got := Find(filepath.Join(root, first)); !slices.Equal(got, want) {
			t.Errorf("%s: found %q, want %q", c.files, got, c.want)
		}
	}
}

func TestAdoption(t *testing.T) {
	for files, isAdopted := range map[string]bool{
		"volumes/db/_data/rows volumes/lost+found/x lost+found/x": true,
		"images/references.json images/blobs/sha256/" + hex64:     true,
		"containers/" + hex64 + "/a stored/" + hex64 + ".json":    true,
		"discovery/gossip-keys.json discovery/rules.json":         true,
		"flow-log/20270101T00.flows builds/ovnd-build-1/a":        true,
		"ovnd.log>/dev/null ovnd.log.1=time=":                     true,
		"proxy.secret=ABC234":                                     true,

		"volumes/db/_data/rows volumes/notes": false,
		"images/references.json":              false,
		"builds/20270101/20270102/a":          false,
		"discovery/rules.json":                false,
		"swarm/state.json":                    false,
		"ephemeral/options.json":              false,
		"restoring/volumes/a":                 false,
		"options.json>/etc/passwd":            false,
		"ovnd.log":                            false,
		"id":                                  false,
	} {
		dir := treeOf(t, files)
		if err := CheckFree(dir); (err == nil) != isAdopted || IsNode(dir) {
			t.Errorf("%s: %v; a node has run there: %t", files, err, IsNode(dir))
		}
	}
}
