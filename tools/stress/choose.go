package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// A target is the tests of a package that match a pattern.
type target struct{ dir, pattern string }

// choose returns the tests of the packages, or without packages those that have changed since base.
func choose(base string, packages []string) (targets []target, err error) {
	var changed map[string][]string
	if len(packages) == 0 {
		if changed, err = changedTests(base); err != nil {
			return nil, err
		}
		packages = []string{"./..."}
	}
	dirs, err := output("go", append([]string{"list", "-f", "{{if or .TestGoFiles .XTestGoFiles}}{{.Dir}}{{end}}"}, packages...)...)
	if err != nil {
		return nil, err
	}
	here, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	for _, dir := range lines(dirs) {
		if dir, err = filepath.Rel(here, dir); err != nil {
			return nil, err
		}
		if names := changed[dir]; changed == nil || slices.Contains(names, "") {
			targets = append(targets, target{dir, ""})
		} else if len(names) > 0 {
			targets = append(targets, target{dir, "^(" + strings.Join(names, "|") + ")$"})
		}
	}
	return targets, nil
}

// changedTests returns the names of the changed tests, by directory. An empty name stands for all tests there.
func changedTests(base string) (map[string][]string, error) {
	if base == "" {
		base = defaultBase()
	}
	tracked, err := output("git", "diff", "--name-only", "--no-renames", "--relative", base)
	if err != nil {
		return nil, err
	}
	untracked, err := output("git", "ls-files", "--others", "--exclude-standard")
	if err != nil {
		return nil, err
	}
	changed := make(map[string][]string)
	for _, file := range lines(tracked + untracked) {
		dir, _, _ := strings.Cut(filepath.Dir(file), "/testdata")
		if strings.HasSuffix(file, "_test.go") {
			before, _ := output("git", "show", base+":./"+file) // a new file has no earlier text
			after, _ := os.ReadFile(file)                       // nor has a removed one a new text
			changed[dir] = append(changed[dir], changedFunctions(before, string(after))...)
		} else if filepath.Ext(file) != ".md" {
			changed[dir] = append(changed[dir], "")
		}
	}
	return changed, nil
}

// defaultBase returns the commit at which this branch has left its upstream. If there is no change since then,
// the change is the last commit.
func defaultBase() string {
	base, err := output("git", "merge-base", "HEAD", "@{upstream}")
	if base = strings.TrimSpace(base); err != nil {
		base = "HEAD"
	}
	_, differs := output("git", "diff", "--quiet", base)
	if untracked, _ := output("git", "ls-files", "--others", "--exclude-standard"); differs == nil && untracked == "" {
		return "HEAD^"
	}
	return base
}

var testName = regexp.MustCompile(`^(Test|Fuzz|Example)`)

// changedFunctions compares two texts of a test file. It returns the names of the new and the changed tests, and an
// empty name for each other declaration that has changed. Only changed tests can use a new declaration.
func changedFunctions(before, after string) (names []string) {
	old, current := declarations(before), declarations(after)
	for _, text := range slices.Sorted(maps.Keys(current)) {
		if _, same := old[text]; !same && current[text] != "" {
			names = append(names, current[text])
		}
	}
	for text, name := range old {
		if _, same := current[text]; !same && name == "" {
			names = append(names, "")
		}
	}
	return names
}

// declarations returns the text of each declaration other than imports, with its name if it is a test.
func declarations(source string) map[string]string {
	all := make(map[string]string)
	file, _ := parser.ParseFile(token.NewFileSet(), "", source, parser.SkipObjectResolution) // the compiler reports errors
	for _, decl := range file.Decls {
		name := ""
		if f, ok := decl.(*ast.FuncDecl); ok && f.Recv == nil && testName.MatchString(f.Name.Name) && f.Name.Name != "TestMain" {
			name = f.Name.Name
		}
		if g, ok := decl.(*ast.GenDecl); !ok || g.Tok != token.IMPORT {
			all[source[decl.Pos()-1:min(int(decl.End())-1, len(source))]] = name
		}
	}
	return all
}

func lines(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == '\n' })
}

// output runs a command. Its error includes what the command has reported.
func output(name string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.Command(name, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %s", name, args[0], err, &stderr)
	}
	return string(out), nil
}
