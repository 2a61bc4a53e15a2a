package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

type files = map[string]string

var released = files{
	"go.mod": "module example.com/m\n\ngo 1.27\n",
	"a/a.go": `package a
		import "io"
		type Config struct{ Name string; Out io.Writer }
		func (*Config) Check() error { return nil }
		func New(Config) {}`,
	"a/limit.go": "package a\nconst Limit = 1",
	"a/set.go":   "package a\ntype Set[K comparable] struct{}\nfunc (Set[K]) Has(K) bool { return false }",
	"b/b.go":     "package b\nimport \"example.com/m/a\"\nfunc Default() *a.Config { return nil }",
	"lab/lab.go": "package lab\nfunc Helper() {}",
	"cmd/c.go":   "package main\nfunc Exported() {}\nfunc main() {}",
}

const aliasLeft = "package a\nimport \"example.com/m/a/config\"\ntype Config = config.Config\nfunc New(Config) {}"

const listed = "// # Packages for other programs\n//\n//   - [example.com/m/a/config]\n//\n// # Others\n//\n// [example.com/m/c]\npackage m"

func moved(fields, methods string) files {
	return files{"doc.go": listed, "a/a.go": aliasLeft, "a/config/c.go": "package config\nimport \"io\"\ntype Config struct{" + fields + "}\n" + methods}
}

func movedGeneric(methods string) files {
	return files{
		"a/set.go":          "package a\nimport \"example.com/m/internal/set\"\ntype Set[K comparable] = set.Set[K]",
		"internal/set/s.go": "package set\ntype Set[K comparable] struct{}\n" + methods,
	}
}

func TestChanges(t *testing.T) {
	const check = "func (*Config) Check() error { return nil }"
	for name, c := range map[string]struct {
		edits files
		want  string // in the output; empty if the change is compatible
	}{
		"nothing":             {},
		"exempt package":      {edits: files{"lab/lab.go": "package lab"}},
		"command":             {edits: files{"cmd/c.go": "package main\nfunc main() {}"}},
		"moved with alias":    {edits: moved("Name string; Out io.Writer", check)},
		"moved without field": {moved("Out io.Writer", check), "a.Config.Name: removed"},
		"moved, other type":   {moved("Name string; Out io.Reader", check), "a.Config.Out: changed from io.Writer to io.Reader"},
		"moved, no method":    {moved("Name string; Out io.Writer", ""), "Check: removed"},
		"moved generic":       {edits: movedGeneric("func (Set[K]) Has(K) bool { return false }")},
		"generic, no method":  {movedGeneric(""), "Has: removed"},
		"accepted change":     {edits: files{"a/limit.go": "package a\nconst Limit = 2"}},
		"other value":         {files{"a/limit.go": "package a\nconst Limit = 3"}, "a.Limit: value changed"},
		"removed function":    {files{"b/b.go": "package b"}, "b.Default: removed"},
		"removed package":     {files{"b/b.go": "//go:build ignore\n\npackage b"}, "b.Default: removed"},
		"copied type":         {files{"b/b.go": "package b\nimport \"example.com/m/a\"\ntype Config a.Config\nfunc Default() *Config { return nil }"}, "b.Default: changed"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := repository(t)
			write(t, dir, c.edits)
			var out strings.Builder
			err := run(&out, dir, []string{"HEAD"}, []string{"lab"}, []string{"since HEAD: a.Limit: value changed from 1 to 2"})
			if c.want == "" && err != nil || c.want != "" && !errors.Is(err, errIncompatible) || !strings.Contains(out.String(), c.want) {
				t.Errorf("got error %v and\n%s\nwant %q", err, &out, c.want)
			}
		})
	}
}

func TestNewPackages(t *testing.T) {
	for pkg, refused := range map[string]bool{"c": true, "a/config": false, "a/internal/c": false} {
		dir := repository(t)
		write(t, dir, files{"doc.go": listed, pkg + "/c.go": "package c"})
		var out strings.Builder
		if err := run(&out, dir, []string{"HEAD"}, nil, nil); errors.Is(err, errUnlisted) != refused || !refused && err != nil {
			t.Errorf("%s: got error %v and\n%s", pkg, err, &out)
		}
	}
}

func TestNewNames(t *testing.T) {
	const offersA = "// # Packages for other programs\n//\n//   - [example.com/m/a]\npackage m"
	for name, c := range map[string]struct {
		edits files
		want  string // the refused name
	}{
		"function":       {files{"a/new.go": "package a\nfunc More() {}"}, "a.More"},
		"method":         {files{"a/new.go": "package a\nfunc (*Config) More() {}"}, "a.Config.More"},
		"type":           {files{"a/new.go": "package a\ntype More struct{ Field int }"}, "a.More"},
		"field by alias": {moved("Name string; Out io.Writer; More int", "func (*Config) Check() error { return nil }"), "a.Config.More"},
		"unexported":     {edits: files{"a/new.go": "package a\ntype more struct{ Field int }\nfunc (*Config) more() {}"}},
		"offered":        {edits: files{"doc.go": offersA, "a/new.go": "package a\nfunc More() {}"}},
		"accepted":       {edits: files{"a/new.go": "package a\nfunc Needed() {}"}},
		"test helper":    {edits: files{"lab/new.go": "package lab\nfunc More() {}"}},
	} {
		dir := repository(t)
		write(t, dir, c.edits)
		var out strings.Builder
		err := run(&out, dir, []string{"HEAD"}, []string{"lab"}, []string{"new name: a.Needed"})
		_, refused, _ := strings.Cut(out.String(), "new name: ")
		if strings.TrimSpace(refused) != c.want || errors.Is(err, errFrozen) != (c.want != "") {
			t.Errorf("%s: got error %v and\n%s\nwant %q", name, err, &out, c.want)
		}
	}
}

func TestAcceptedLinesNeedReasons(t *testing.T) {
	dir := t.TempDir()
	write(t, dir, files{"good": "# why\none\n\n# why\ntwo\n", "bad": "# why\none\n\ntwo\n"})
	if _, err := readAccepted(filepath.Join(dir, "good")); err != nil {
		t.Error(err)
	}
	if _, err := readAccepted(filepath.Join(dir, "bad")); err == nil || !strings.Contains(err.Error(), `"two" has no reason`) {
		t.Errorf("got %v", err)
	}
}

func TestErrors(t *testing.T) {
	dir := repository(t)
	if err := run(t.Output(), dir, []string{"0123abc"}, nil, nil); err == nil || !strings.Contains(err.Error(), "git fetch --unshallow") {
		t.Errorf("missing commit: got %v", err)
	}
	write(t, dir, files{"a/new.go": "package a\nvar X Missing"})
	if err := run(t.Output(), dir, []string{"HEAD"}, nil, nil); err == nil || !strings.Contains(err.Error(), "does not compile") {
		t.Errorf("broken source: got %v", err)
	}
}

// repository returns a directory whose HEAD is the released version.
func repository(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	write(t, dir, released)
	for _, args := range [][]string{
		{"init"},
		{"add", "."},
		{"-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false", "commit", "-m", "release"},
	} {
		if _, err := output(dir, "git", args...); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func write(t *testing.T, dir string, content files) {
	t.Helper()
	for name, text := range content {
		name = filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
}
